//! The kinds of the commands' positional arguments, for completion and for hints.

use crate::command_line::Invocation;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operand {
    Key,
    Member,
    User,
    Role,
    Permission,
}

/// Returns the kinds of a command's first arguments.
pub(crate) fn of(invocation: &Invocation<'_>) -> &'static [Operand] {
    use Operand::{Key, Member, Permission, Role, User};
    let names: Vec<&str> = invocation.path.iter().skip(1).map(|command| command.name).collect();
    match names[..] {
        ["get" | "del" | "watch"] => &[Key, Key],
        ["put" | "ls" | "export" | "lock" | "elect"] => &[Key],
        ["move-leader"] | ["member", "remove" | "update" | "promote" | "replace"] => &[Member],
        ["user", "delete" | "get" | "passwd"] => &[User],
        ["user", "grant-role" | "revoke-role"] => &[User, Role],
        ["role", "delete" | "get"] => &[Role],
        ["role", "grant-permission"] => &[Role, Permission, Key, Key],
        ["role", "revoke-permission"] => &[Role, Key, Key],
        _ => &[],
    }
}
