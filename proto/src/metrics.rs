//! Declares each Prometheus metric, and each value of a label, once.

/// Declares a struct of metrics, and its `fn register(registry)`, which creates and registers them.
///
/// A field is written `field: Type = "name" in Unit => constructor`. Its doc comment is the help
/// text, and has one line. The unit is optional, and so is the constructor of a type with a default.
/// A field without a name is not registered. The calling package needs `prometheus_client`.
#[macro_export]
macro_rules! metrics {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $name:ident {$(
            #[doc = $help:literal]
            $field_visibility:vis $field:ident: $kind:ty
                $(= $metric:literal $(in $unit:ident)?)? $(=> $new:expr)?,
        )*}
    ) => {
        $(#[$attribute])*
        #[derive(Debug)]
        $visibility struct $name {$(
            #[doc = $help]
            $field_visibility $field: $kind,
        )*}

        impl $name {
            /// Creates the metrics, and registers them in their order.
            pub(crate) fn register(registry: &mut prometheus_client::registry::Registry) -> Self {
                $(
                    let $field: $kind = $crate::metrics!(@new $($new)?);
                    $($crate::metrics!(@add registry, $metric, $help, $field $(, $unit)?);)?
                )*
                Self { $($field),* }
            }
        }
    };
    (@new) => { Default::default() };
    (@new $new:expr) => { $new };
    (@add $registry:ident, $metric:literal, $help:literal, $field:ident) => {
        $registry.register($metric, $help.trim(), $field.clone())
    };
    (@add $registry:ident, $metric:literal, $help:literal, $field:ident, $unit:ident) => {
        let unit = prometheus_client::registry::Unit::$unit;
        $registry.register_with_unit($metric, $help.trim(), unit, $field.clone())
    };
}

/// Declares an enum whose variants are written `Variant = "name"`, with `ALL` and `fn name`.
#[macro_export]
macro_rules! named_enum {
    (
        $(#[$attribute:meta])*
        $visibility:vis enum $name:ident {
            $($(#[$variant_attribute:meta])* $variant:ident = $word:literal,)*
        }
    ) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        $(#[$attribute])*
        $visibility enum $name {
            $($(#[$variant_attribute])* $variant,)*
        }

        impl $name {
            /// All values, in the order of their declaration.
            $visibility const ALL: [Self; [$($word),*].len()] = [$(Self::$variant),*];

            /// Returns the name in messages, logs and metrics.
            $visibility const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)*
                }
            }
        }
    };
}

/// Declares a [`named_enum!`] whose names are the values of a label. Queries select by them, so
/// they must not change. The calling package needs `prometheus_client`.
#[macro_export]
macro_rules! label_enum {
    ($(#[$attribute:meta])* $visibility:vis enum $name:ident $variants:tt) => {
        $crate::named_enum!($(#[$attribute])* $visibility enum $name $variants);

        impl prometheus_client::encoding::EncodeLabelValue for $name {
            fn encode(
                &self,
                encoder: &mut prometheus_client::encoding::LabelValueEncoder<'_>,
            ) -> std::fmt::Result {
                std::fmt::Write::write_str(encoder, self.name())
            }
        }
    };
}
