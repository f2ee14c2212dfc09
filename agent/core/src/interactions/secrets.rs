//! Refuses the values that leave a session with asterisks in place of a declared secret. Only the app's own workers get the secret back, so a
//! client or another session would read a changed value.

use rekindle_model::values::payload::SECRETS;

use crate::journal::Violation;

/// `what` names the value in the error.
pub(crate) fn check_whole(content_type: &str, what: &str) -> Result<(), Violation> {
    if !content_type.contains(SECRETS) {
        return Ok(());
    }
    Err(Violation::Frame(format!(
        "{what} contains the value of a declared secret, which is never stored, and which its reader could not restore\n\
         hint: the session's log names the secret; leave it out of that value or, if ordinary data contains it by chance, choose a \
         longer secret"
    )))
}
