//! Declares each setting once: as a flag, and as a key of the configuration file with its default.

/// Declares a struct of flags and a struct of settings, for [`load`](crate::config::load).
///
/// | entry | declares |
/// |---|---|
/// | `NAME: FLAG TYPE => KEY TYPE = DEFAULT,` | a flag, and the key that it overrides |
/// | `NAME: FLAG TYPE,` | a flag without a key; mark it `#[serde(skip)]` |
/// | `NAME: KEY TYPE = DEFAULT,` after a `;` | a key without a flag of the same form |
///
/// Attributes before an entry belong to its flag, whose help is the doc comment. One attribute after
/// `=>` belongs to the key. The calling package must depend on `clap` and `serde`.
#[macro_export]
macro_rules! settings {
    (
        $(#[$flags_attr:meta])* $flags_vis:vis struct $Flags:ident;
        $(#[$keys_attr:meta])* $keys_vis:vis struct $Keys:ident;
        $(
            $(#[$flag:meta])*
            $name:ident: $given:ty $(=> $(#[$key:meta])? $value:ty = $default:expr)?,
        )*
        $(; $($(#[$doc:meta])* $other:ident: $other_value:ty = $other_default:expr,)*)?
    ) => {
        $(#[$flags_attr])*
        #[derive(Debug, Default, Clone, ::clap::Args, ::serde::Serialize)]
        #[command(about = None, long_about = None)]
        $flags_vis struct $Flags {
            $(
                $(#[$flag])*
                #[serde(skip_serializing_if = "::millpond_process::config::is_not_given")]
                $flags_vis $name: $given,
            )*
        }

        $(#[$keys_attr])*
        #[derive(Debug, Clone, PartialEq, ::serde::Serialize, ::serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        $keys_vis struct $Keys {
            $($(
                #[doc = concat!("See [`", stringify!($Flags), "::", stringify!($name), "`].")]
                $(#[$key])?
                $keys_vis $name: $value,
            )?)*
            $($($(#[$doc])* $keys_vis $other: $other_value,)*)?
        }

        impl Default for $Keys {
            fn default() -> Self {
                Self {
                    $($($name: $default,)?)*
                    $($($other: $other_default,)*)?
                }
            }
        }
    };
}

/// Reports whether a flag is absent. A switch must not override the file and the environment with
/// `false` then.
pub fn is_not_given<T: Default + PartialEq>(flag: &T) -> bool {
    *flag == T::default()
}
