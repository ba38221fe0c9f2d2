//! `top` in a terminal: refreshes the tables, and reacts to keys.

use std::time::Duration;

use client::Client;
use diagnosis::{Usage, display_key};
use rpc::operations::UsageRequest;
use tokio::time::sleep;

use super::render::{self, View};
use super::{POLL_INTERVAL, ask, with_rows};
use crate::commands::operations::printable;
use crate::commands::{Outcome, concurrency};
use crate::terminal::{self, Keyboard};

const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";
const ESCAPE: u8 = 0x1b;
const ERASE_LINE: u8 = 0x15;

/// The user's choices.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Screen {
    view: View,
    prefix: Vec<u8>,
    /// The prefix that the user is typing.
    typed: Option<Vec<u8>>,
}

impl Screen {
    /// Handles a byte from the keyboard. Returns false to quit.
    fn press(&mut self, byte: u8) -> bool {
        match (&mut self.typed, byte) {
            (Some(_), b'\n' | b'\r') => self.prefix = self.typed.take().unwrap_or_default(),
            (Some(_), ESCAPE) => self.typed = None,
            (Some(typed), ERASE_LINE) => typed.clear(),
            (Some(typed), 0x08 | 0x7f) => {
                // Removes a whole UTF-8 character.
                while typed.pop().is_some_and(|last| last & 0xc0 == 0x80) {}
            }
            // The key that opens the prompt is also the first character of most prefixes, so it may be typed once or twice.
            (Some(typed), b'/') if typed == b"/" => {}
            (Some(typed), _) => typed.push(byte),
            (None, b'q' | b'Q') => return false,
            (None, b'/') => self.typed = Some(b"/".to_vec()),
            (None, b'k') => {
                self.view = if self.view == View::Keys { View::Prefixes } else { View::Keys }
            }
            (None, b'u') => {
                self.prefix.pop();
                let slash = self.prefix.iter().rposition(|byte| *byte == b'/');
                self.prefix.truncate(slash.map_or(0, |at| at + 1));
            }
            (None, _) => {}
        }
        true
    }

    fn draw(&self, response: Option<&(Usage, Vec<(String, String)>)>) {
        let tables = response.map_or(String::new(), |(usage, failures)| {
            let failures: String =
                super::describe(failures).iter().map(|failure| printable(failure) + "\n").collect();
            render::usage(usage, terminal::size().0, &[self.view]) + &failures
        });
        let other = if self.view == View::Keys { "prefixes" } else { "keys" };
        let footer = match &self.typed {
            Some(typed) => format!("Open prefix: {}", display_key(typed)),
            None if self.prefix.is_empty() => format!("q quit  k {other}  / open a prefix"),
            None => format!(
                "q quit  k {other}  / open a prefix  u up from {}",
                display_key(&self.prefix)
            ),
        };
        terminal::out(format!("{CLEAR_SCREEN}{tables}{footer}").as_bytes());
    }
}

/// Runs until the user quits, or no member responds.
pub(super) async fn run(
    clients: &[(String, Client)],
    request: UsageRequest,
    interval: Duration,
) -> Outcome {
    // A signal must not end the process before the keyboard has restored the terminal.
    let mut interrupted = concurrency::interruptions()?;
    let mut keyboard = Keyboard::open();
    let mut screen = Screen { view: View::Prefixes, prefix: request.prefix.to_vec(), typed: None };
    let (mut shown, mut pause) = (None, Duration::ZERO);
    let outcome = 'refresh: loop {
        let asked = screen.clone();
        let request = UsageRequest { prefix: asked.prefix.clone().into(), ..request.clone() };
        let request = with_rows(&request, asked.view.rows(terminal::size().1));
        let mut response = std::pin::pin!(async move {
            sleep(pause).await;
            ask(clients, &request).await
        });
        pause = loop {
            tokio::select! {
                _ = interrupted.changed() => break 'refresh Ok(()),
                byte = keyboard.next() => if !screen.press(byte) {
                    break 'refresh Ok(());
                },
                response = &mut response => match response {
                    Ok(response) => {
                        let waits_for_scan = response.0.is_scanning && response.0.space.is_none();
                        shown = Some(response);
                        break if waits_for_scan { POLL_INTERVAL } else { interval };
                    }
                    Err(failure) => break 'refresh Err(failure),
                },
            }
            if (screen.view, &screen.prefix) != (asked.view, &asked.prefix) {
                shown = None;
                break Duration::ZERO;
            }
            screen.draw(shown.as_ref());
        };
        screen.draw(shown.as_ref());
    };
    terminal::out(b"\n");
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_open_a_prefix_go_up_and_quit() {
        let mut screen = Screen { view: View::Prefixes, prefix: Vec::new(), typed: None };
        let mut press = |keys: &str| {
            let goes_on = keys.bytes().all(|byte| screen.press(byte));
            (goes_on, String::from_utf8(screen.prefix.clone()).unwrap())
        };
        assert_eq!(press("//queue/é\x7fb/\n"), (true, "/queue/b/".to_owned()));
        assert_eq!(press("/other\x1bu"), (true, "/queue/".to_owned()));
        assert_eq!(press("uuuq"), (false, String::new()));
    }
}
