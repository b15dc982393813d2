//! The formats of Choria's provisioner, as of `github.com/choria-io/tokens` v0.0.4.
//!
//! | module | holds |
//! |---|---|
//! | [`jwt`] | reading and signing a JWT |
//! | [`provisioning_token`] | the token in a site's images |
//! | [`deny_list`] | the names that no machine may have |
//! | [`csr`] | the checks of a certificate request |
//! | [`encrypted_key`] | a helper's private key on its way to the machine |
//! | [`helper`] | what a helper reads and prints |
//! | [`server_token`] | the JWT that a Choria server logs in with |

#![warn(missing_docs)]

pub mod csr;
pub mod deny_list;
pub mod encrypted_key;
pub mod helper;
pub mod jwt;
pub mod provisioning_token;
pub mod server_token;
