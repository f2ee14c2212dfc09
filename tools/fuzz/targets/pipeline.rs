//! Fuzzes the whole front end (checks, images, projections) with arbitrary text, or with a protocol generated from the input.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    rekindle_fuzz::pipeline(&rekindle_fuzz::text_of(input));
});
