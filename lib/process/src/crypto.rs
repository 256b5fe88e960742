//! The TLS provider of the process.

/// Installs AWS-LC as the rustls provider of the whole process. Call it first in every `main`; further calls have no
/// effect.
pub fn init_crypto() {
    // An error means that a provider is installed already, which is what is wanted.
    // HTTP clients are built without a provider of their own, and panic if the process has none.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_second_call_keeps_the_provider() {
        super::init_crypto();
        super::init_crypto();
        assert!(rustls::crypto::CryptoProvider::get_default().is_some());
    }
}
