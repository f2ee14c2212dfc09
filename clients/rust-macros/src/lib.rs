//! The `protocol!` macro. Use it through `rekindle-sdk`, which documents it.
