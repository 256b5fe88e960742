//! Declares each Prometheus metric once.

/// Declares a struct of metrics, and its `fn new(registry)`, which registers them in their order.
///
/// The doc comment of a field is its help text, and has one line. A metric without a default has its
/// constructor after `=>`. The calling package needs `prometheus_client`.
#[macro_export]
macro_rules! metrics {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $name:ident {$(
            #[doc = $help:literal]
            $field_visibility:vis $field:ident: $kind:ty = $metric:literal $(=> $new:expr)?,
        )*}
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Clone)]
        $visibility struct $name {$(
            #[doc = $help]
            $field_visibility $field: $kind,
        )*}

        impl $name {
            /// Creates the metrics, and registers them.
            $visibility fn new(registry: &mut prometheus_client::registry::Registry) -> Self {
                $(
                    let $field: $kind = $crate::metrics!(@new $($new)?);
                    registry.register($metric, $help.trim(), $field.clone());
                )*
                Self { $($field),* }
            }
        }
    };
    (@new) => { Default::default() };
    (@new $new:expr) => { $new };
}
