//! Certificates, tokens, secrets and autolock.

pub mod autolock;
pub mod credentials;
pub mod expired;
mod promotion;
pub mod roots;
pub mod secrets;
mod stack_tokens;
pub mod tokens;
mod values;
