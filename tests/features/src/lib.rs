//! Has no code, but depends on every library of the workspace, with every feature that a crate asks for.
//!
//! Cargo chooses features by the packages that it is told to build, and builds a library again for each choice. The
//! tests of every crate depend on this one, so that `cargo test -p CRATE` and `make` share one build. Releases do not.
