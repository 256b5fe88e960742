//! Tells the compiler once that a service may be shared between threads.

/// Implements `Send` and `Sync` for a struct, and checks that each of its fields has both. All fields must be named.
// The services refer to each other in circles, for which the compiler does not remember its own proof. It would repeat it
// for most futures that hold a client, in every crate, and that takes up to seconds each time.
macro_rules! shareable {
    ($service:ident { $($field:ident),* $(,)? }) => {
        #[allow(unsafe_code, reason = "the function below proves it")]
        const _: () = {
            // SAFETY: each field is `Send`, or the function below would not compile.
            unsafe impl Send for $service {}
            // SAFETY: likewise for `Sync`.
            unsafe impl Sync for $service {}

            const fn is_shareable<T: Send + Sync>(_: &T) {}
            let _: fn(&$service) = |$service { $($field),* }| {
                $(is_shareable($field);)*
            };
        };
    };
}

pub(crate) use shareable;
