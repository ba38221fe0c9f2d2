//! Reads passwords from flags, prompts and standard input, for both APIs. [`textfile::password`] has the rule for BOMs and line ends.

use std::io::{self, BufRead};

use crate::lines::Lines;
use crate::{Failure, terminal};

/// Where a login asks for a missing password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Prompt {
    /// On standard output, as in etcd.
    Output,
    /// On standard error, because standard output has the command's data.
    Error,
    /// Nowhere, because standard input is not there for the password.
    Never,
}

/// Returns name and password of a login. Without a `password`, `user` is `NAME:PASSWORD`, or a name whose password is asked for.
pub(crate) fn login(
    user: String,
    password: String,
    prompt: &str,
    place: Prompt,
) -> io::Result<Option<(String, String)>> {
    if user.is_empty() {
        return Ok(None);
    }
    let (name, password) = match user.split_once(':') {
        _ if !password.is_empty() => (user.as_str(), password),
        Some((name, password)) => (name, password.to_owned()),
        None => (user.as_str(), ask_at(prompt, place)?),
    };
    warn_of_marks(name, &password);
    Ok(Some((name.to_owned(), password)))
}

/// Asks for a password: on a terminal without echo, otherwise one line of standard input.
pub(crate) fn ask(prompt: &str) -> io::Result<String> {
    ask_at(prompt, Prompt::Output)
}

fn ask_at(prompt: &str, place: Prompt) -> io::Result<String> {
    let print = |text: &str| match place {
        Prompt::Output => terminal::try_out(text.as_bytes()),
        Prompt::Error => {
            terminal::err(text.as_bytes());
            Ok(())
        }
        Prompt::Never => Err(io::Error::other(
            "cannot ask for the password, because standard input has the keys; set ETCDCTL_PASSWORD",
        )),
    };
    // The prompt appears after the echo is off, because a script answers at once.
    let read = |input: &mut dyn BufRead| {
        print(prompt)?;
        read_line(input)
    };
    let line = if terminal::input_is_typed() {
        etcdutl::terminal::without_echo(read)
    } else {
        read(&mut terminal::unbuffered_input())
    };
    print("\n")?;
    line?.ok_or(io::Error::new(io::ErrorKind::UnexpectedEof, "EOF"))
}

/// Asks for a new password twice. With `--interactive=false`, reads one line, which must be one word.
pub(crate) fn read_new(name: &str, is_interactive: bool) -> Result<String, Failure> {
    if !is_interactive {
        return read_word(terminal::unbuffered_input());
    }
    let answer = |prompt: String| match ask(&prompt) {
        Ok(password) => Ok(password),
        // Like etcdctl, takes the end of input for an empty password.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(String::new()),
        Err(error) => Err(Failure::arguments(format!("failed to ask password: {error}"))),
    };
    let password = answer(format!("Password of {name}: "))?;
    check_new(&password)?;
    if answer(format!("Type password of {name} again for confirmation: "))? != password {
        return Err(Failure::arguments("given passwords are different"));
    }
    Ok(password)
}

/// Refuses a new password that is empty, as from an unset variable, or that has lost bytes.
pub(crate) fn check_new(password: &str) -> Result<(), Failure> {
    if password.is_empty() {
        return Err(Failure::arguments("empty password"));
    }
    // Arguments are converted with this character in place of each invalid byte.
    if password.contains(char::REPLACEMENT_CHARACTER) {
        return Err(Failure::arguments("the password is not valid UTF-8"));
    }
    Ok(())
}

/// Refuses text after a new password that was read only once: the secret may have several lines. Call it after the login, whose
/// password may be the next line.
pub(crate) fn refuse_more_lines() -> Result<(), Failure> {
    match terminal::has_more_text() {
        Ok(false) => Ok(()),
        Ok(true) => Err(Failure::arguments("text follows the password: give exactly one line")),
        Err(error) => Err(unreadable(&error)),
    }
}

/// Warns if a password from an argument or a variable has the marks of a file. As in etcd, they are a part of the password.
pub(crate) fn warn_of_marks(name: &str, password: &str) {
    if textfile::password::trim(password) != password {
        terminal::error_line(&format!(
            "Warning: the given password of {name} includes a byte-order mark or a line end, which counts as a part of it"
        ));
    }
}

fn unreadable(error: &io::Error) -> Failure {
    Failure::arguments(format!("failed to read password: {error}"))
}

fn read_line(input: impl BufRead) -> io::Result<Option<String>> {
    let Some(line) = Lines::new(input).next()? else { return Ok(None) };
    match std::str::from_utf8(&line) {
        Ok(text) => Ok(Some(textfile::password::trim(text).to_owned())),
        Err(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "invalid UTF-8")),
    }
}

/// Reads a line without white space. etcd takes the first word of any line, so a script may rely on either meaning of a longer one.
fn read_word(input: impl BufRead) -> Result<String, Failure> {
    let line = read_line(input).map_err(|error| unreadable(&error))?.unwrap_or_default();
    if line.contains(char::is_whitespace) {
        return Err(Failure::arguments(
            "the password has white space: omit --interactive=false, and give the line twice",
        ));
    }
    Ok(line)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn piped_password_is_used_whole_or_refused(
            mark in "\u{feff}?",
            password in "[a-f:#'\"é \t\u{a0}]{0,8}",
            end in "\r?\n",
            next in "[a \n]{0,3}",
        ) {
            let input = format!("{mark}{password}{end}{next}");
            prop_assert_eq!(&read_line(input.as_bytes())?.unwrap(), &password);

            let mut rest = input.as_bytes();
            match read_word(&mut rest) {
                Ok(word) => prop_assert_eq!(word, password),
                Err(_) => prop_assert!(password.contains(char::is_whitespace)),
            }
            prop_assert_eq!(crate::lines::has_text(rest), next.contains('a'));
        }

        #[test]
        fn password_of_a_flag_is_used_whole(password in "[a: \r\n\u{feff}]{1,8}") {
            let expected = Some(("app".to_owned(), password.clone()));
            prop_assert_eq!(&login(format!("app:{password}"), String::new(), "", Prompt::Never)?, &expected);
            prop_assert_eq!(login("app".to_owned(), password, "", Prompt::Never)?, expected);
        }
    }
}
