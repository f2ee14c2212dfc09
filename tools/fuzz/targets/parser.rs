//! Fuzzes the lexer, the parser, module loading, name resolution and diagnostics with arbitrary bytes as text.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    drop(rekindle_fuzz::front(&String::from_utf8_lossy(input)));
});
