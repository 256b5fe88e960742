//! Debug output that leaves out secrets and bulky data.

/// Implements `Debug` with only the named fields, as in `debug_fields!(Token { id })`. A value can
/// also be computed: `debug_fields!(Cache as it { entries: it.map.len() })`.
#[macro_export]
macro_rules! debug_fields {
    ($type:ident $(as $it:ident)? { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        impl std::fmt::Debug for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                $(let $it = self;)?
                f.debug_struct(stringify!($type))
                    $(.field(stringify!($field), &$crate::debug_fields!(@ self.$field $(, $value)?)))*
                    .finish_non_exhaustive()
            }
        }
    };
    (@ $plain:expr) => { $plain };
    (@ $plain:expr, $value:expr) => { $value };
}
