//! The body of the fuzz target for the configuration file (`fuzz/`). It is a plain function, so that an ordinary test can
//! replay the corpus.

/// Checks that any bytes give a configuration or an error with a text, and the same result twice.
pub fn config_file(bytes: &[u8]) {
    let read = || match crate::read_file(bytes) {
        Ok(parsed) => Ok((format!("{:?}", parsed.config), parsed.notices)),
        Err(why) => Err(why),
    };
    let first = read();
    assert_eq!(first, read(), "a file means the same twice");
    if let Err(why) = first {
        assert!(!why.is_empty(), "a refusal says why");
    }
}
