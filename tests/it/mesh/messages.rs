//! Delivery of messages across the mesh.

mod cases;
mod cut_off;
mod delivery;
mod withheld;
