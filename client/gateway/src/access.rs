//! Access keys, and the rights that they give.
//!
//! | module | holds |
//! |---|---|
//! | `key_file` | [`AccessKeys`](crate::AccessKeys) of a file or the environment |
//! | `cluster_keys` | the keys of the cluster |
//! | `admission`, `login`, `signature`, `signature_v2` | the identity of a request's sender |
//! | `rights` | the paths that it may use |

pub(crate) mod admission;
pub(crate) mod cluster_keys;
pub(crate) mod key_file;
pub(crate) mod login;
pub(crate) mod rights;
pub(crate) mod signature;
pub(crate) mod signature_v2;
