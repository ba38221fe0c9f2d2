#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| config_reader::fuzz::config_file(bytes));
