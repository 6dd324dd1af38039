//! The user who runs this command.

/// Returns `user@host`, for the rollout history.
pub(crate) fn current_user() -> String {
    let user = nix::unistd::User::from_uid(nix::unistd::getuid());
    let user = user.ok().flatten().map(|user| user.name);
    let user = user.unwrap_or_else(|| nix::unistd::getuid().to_string());
    let host = nix::unistd::gethostname().ok();
    let host = host.and_then(|host| host.into_string().ok());
    format!("{user}@{}", host.unwrap_or_default())
}
