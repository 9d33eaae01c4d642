//! Gives each device of a list a folder with its key and certificate, and renews these in a later run.
//!
//! New devices use a token that lets each use choose its name, so the controller's records and limits are those of any token. A renewal
//! needs only the folder, or such a token if the key stays in the device. The caller makes the tokens.
//!
//! | module | job |
//! | --- | --- |
//! | `list` | the names in a text or CSV file |
//! | `folder`, `forms`, `password` | the files of one device: in PEM, and in DER and PKCS #12 |
//! | `requests` | the certificate requests of devices that make their own keys |
//! | `enrolment` | the calls to the controller for many folders |
//!
//! The crate is internal to Glocal, and its API may change in any release.

mod enrolment;
mod error;
mod folder;
mod forms;
mod list;
mod password;
mod proxy;
mod requests;

pub use enrolment::{Outcome, Report, enrol_all, renew_all, usable};
pub use error::DeviceError;
pub use folder::{Folder, agent_name, chain_in, prepare, unlisted, update_forms};
pub use forms::{Form, Forms};
pub use list::{Mistake, names};
pub use password::new_password;
pub use proxy::{renewal_options, save_proxy};
pub use requests::assign_requests;
