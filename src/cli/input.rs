//! Reading of the text files that users give to commands.

use std::path::Path;

use anyhow::Context as _;
use glocal_core::limits::PLAN_BYTES_MAX;

/// Returns the text of a plan, or of a tenant's part of it, in any encoding that `glocal_settings::decode` reads.
pub(crate) fn read_plan_text(file: &Path) -> anyhow::Result<String> {
    let name = file.display();
    let bytes = glocal_fabric::files::read(file, PLAN_BYTES_MAX).with_context(|| name.to_string())?;
    let bytes = bytes.with_context(|| format!("{name}: No such file or directory"))?;
    Ok(glocal_settings::decode(&bytes, file)?)
}
