//! Enrols devices from a list. Each device gets a folder with its key and certificate, and a later run renews the
//! certificates.
//!
//! New devices enrol with a token that lets each device choose its name, so the controller keeps the same records and
//! applies the same limits as for any token. A renewal needs only the device's folder. If the key stays in the device,
//! a renewal needs such a token. The caller creates the tokens.
//!
//! | module | job |
//! | --- | --- |
//! | `list` | the names in a text or CSV file |
//! | `folder`, `forms`, `password` | the files of one device: in PEM, and in DER and PKCS #12 |
//! | `requests` | the certificate requests of devices that make their own keys |
//! | `enrolment` | the requests to the controller for many folders |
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

pub use enrolment::{Outcome, Report, enrol_all, filter_usable, renew_all};
pub use error::DeviceError;
pub use folder::{Folder, agent_name, chain_in, prepare_directory, unlisted_folders, update_forms};
pub use forms::{Form, Forms};
pub use list::{Mistake, names};
pub use password::new_password;
pub use proxy::{renewal_options, save_proxy};
pub use requests::assign_requests;
