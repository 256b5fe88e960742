//! Volumes without a mount. The rules that all stores share are in the conformance suite of `ufs`.
#![cfg(test)]

mod volume {
    mod bad_input;
    mod content;
    mod released;
    mod support;
}
