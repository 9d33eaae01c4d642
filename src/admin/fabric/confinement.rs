//! Describes the permissions of a tenant's confined sites. Also warns about rules that give an attacker who steals a
//! site more access than the tenant may expect.

use glocal_core::access::bundle::{AgentRule, Allowance, Region, Section};
use glocal_core::name::{Label, NodeId};

use crate::words::join_first_few;

/// Placeholder name for any region without rules of its own.
const ANY_SITE: &str = "SITE";

/// Describes the permissions of the confined `regions`: one line for all regions without rules of their own, and one
/// line for each other region.
#[must_use]
pub fn permissions(section: &Section, regions: &[Label]) -> Vec<String> {
    let line = |who: &str, name: &Label| {
        let region = Region::new(&section.tenant, name, &section.rules);
        format!("{who} may write {}, and read {}", describe_subjects(region, true), describe_subjects(region, false))
    };
    let has_own_rules = |name: &&Label| section.rules.iter().any(|rule| rule.region.as_ref() == Some(name));
    let any = Label::parse(ANY_SITE).ok().map(|any| line("each confined site", &any));
    any.into_iter()
        .chain(regions.iter().filter(has_own_rules).map(|name| line(&format!("the region {name}"), name)))
        .collect()
}

/// Describes the subjects that a region may write or read.
fn describe_subjects(region: Region<'_>, write: bool) -> String {
    let listed = join_first_few(region.allowed(write));
    match (region.allows_by_default(write), listed.is_empty()) {
        (true, _) => "everything".to_owned(),
        (false, true) => "nothing".to_owned(),
        (false, false) => listed,
    }
}

/// Returns the warnings for a tenant with these confined regions and administrators.
#[must_use]
pub fn warnings(section: &Section, regions: &[Label], administrators: &[NodeId]) -> Vec<String> {
    let mut warnings = Vec::new();
    let is_open = |name: &Label| {
        [true, false]
            .into_iter()
            .any(|write| Region::new(&section.tenant, name, &section.rules).allows_by_default(write))
    };
    if Label::parse(ANY_SITE).is_ok_and(|any| is_open(&any)) {
        warnings.push(
            "a client without rules may do everything, and so may a stolen site; add unlisted = \"deny\"".to_owned(),
        );
    }
    let shared = join_first_few(
        section.rules.iter().filter(|rule| is_shared_permission(rule)).map(|rule| format!("'{}'", rule.filter)),
    );
    if !shared.is_empty() {
        warnings.push(format!("each site may write {shared}, and so act for all others; put {{region}} into these rules, or give them a region"));
    }
    let overlapping = join_first_few(section.rules.iter().filter_map(|rule| overlap(section, regions, rule)));
    if !overlapping.is_empty() {
        warnings.push(format!(
            "a stolen site can choose the names of its clients, and so write the subjects of other sites: {overlapping}; put {{region}} into these rules, or give each region its own prefix of names"
        ));
    }
    let exposed =
        join_first_few(administrators.iter().filter(|administrator| regions.contains(administrator.region())));
    if !exposed.is_empty() {
        warnings.push(format!(
            "the thief of a site can act as the administrator {exposed}; choose one in the region of the home"
        ));
    }
    warnings
}

/// Describes a fleet rule of one confined region, if its `{agent}` placeholder can match the subjects of another site.
fn overlap(section: &Section, regions: &[Label], rule: &AgentRule) -> Option<String> {
    let is_for_fleet = rule.write && rule.agent_prefix().is_some() && !rule.is_for_replies() && !only_reads(rule);
    let region = rule.region.as_ref()?;
    if !is_for_fleet || !regions.contains(region) {
        return None;
    }
    let allowance = Allowance::of(rule, region)?;
    let any = Label::parse(ANY_SITE).ok()?;
    let is_reached = |other: &AgentRule| {
        let place = other.region.as_ref().unwrap_or(&any);
        let is_of_other_site = place != region && (*place == any || regions.contains(place));
        is_of_other_site && Allowance::of(other, place).is_some_and(|theirs| theirs.intersects(allowance))
    };
    let subjects = allowance.to_string();
    // `{agent}` as the first token lets a client write every subject.
    let is_unbounded = subjects == "*.>";
    let mut allowing = section.rules.iter().filter(|other| !other.deny && !other.is_for_replies());
    if is_unbounded || allowing.any(is_reached) { Some(format!("'{subjects}' in {region}")) } else { None }
}

/// Returns true if a rule lets all sites write the same subjects.
fn is_shared_permission(rule: &AgentRule) -> bool {
    let is_by_region = rule.region.is_some() || rule.filter.tokens().any(|token| token == "{region}");
    let is_permission = !rule.deny && !rule.is_closing() && rule.grantor().is_none();
    rule.write && is_permission && !is_by_region && !rule.is_for_replies() && !only_reads(rule)
}

/// Returns true for a rule about requests that only read a stream, or that watch a bucket.
fn only_reads(rule: &AgentRule) -> bool {
    let is_bucket = |stream: &str| stream.starts_with("KV_") || stream.starts_with("OBJ_");
    match rule.filter.tokens().collect::<Vec<_>>().as_slice() {
        ["$JS", "API", "INFO"]
        | ["$JS", "API", "STREAM", "NAMES" | "INFO", ..]
        | ["$JS", "API", "STREAM", "MSG", "GET", ..]
        | ["$JS", "API", "DIRECT", "GET", ..] => true,
        ["$JS", "API", "CONSUMER", "CREATE" | "INFO" | "DELETE", stream, ..]
        | ["$JS", "API", "CONSUMER", "MSG", "NEXT", stream, ..]
        | ["$JS", "FC", stream, ..] => is_bucket(stream),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use glocal_core::name::TenantId;

    use super::*;
    use crate::plan::parse_part;

    fn section(file: &str) -> Section {
        Section::new(TenantId::parse("acme").unwrap(), [0; 32]).with_part(parse_part(file, "file").unwrap().1, 0)
    }

    #[test]
    fn the_fleet_of_one_region_is_limited_by_its_prefix_or_causes_a_warning() {
        let regions = ["plant", "south"].map(|name| Label::parse(name).unwrap());
        let fleets = |plant: &str, south: &str| {
            let rule = "[[rule]]\neffect = 'allow'\naccess = 'write'\nfilter = '{agent}.>'";
            section(&format!("unlisted = 'deny'\n{rule}\nregion = 'plant'\n{plant}\n{rule}\nregion = 'south'\n{south}"))
        };
        let apart = fleets("agent = 'shelly*'", "agent = 'tasmota*'");
        assert_eq!(permissions(&apart, &regions)[1], "the region plant may write shelly*.>, and read nothing");
        assert_eq!(warnings(&apart, &regions, &[]), [""; 0]);

        let alike = fleets("agent = 'shelly*'", "agent = 'shellyplug*'");
        assert!(warnings(&alike, &regions, &[])[0].contains("'shelly*.>' in plant"));
        let any_name = fleets("", "agent = 'tasmota*'");
        assert!(warnings(&any_name, &regions[..1], &[])[0].contains("'*.>' in plant"));
    }

    #[test]
    fn the_rights_of_sites_are_told_with_their_dangers() {
        let rule = |more: &str| format!("[[rule]]\neffect = 'allow'\naccess = 'write'\n{more}\n");
        let own = rule("filter = 'readings.{region}.{agent}'");
        let plant = [Label::parse("plant").unwrap()];
        let closed = section(&format!(
            "unlisted = 'deny'\nconfine_sites = true\n{own}{}",
            rule("region = 'plant'\nfilter = 'x'")
        ));
        assert!(closed.confines_sites());
        let lines = permissions(&closed, &plant);
        assert_eq!(lines[0], "each confined site may write readings.SITE.*, and read nothing");
        assert!(
            lines[1].starts_with("the region plant may write ") && lines[1].contains("readings.plant.*"),
            "{lines:?}"
        );
        assert_eq!(warnings(&closed, &plant, &[NodeId::parse("hq/admin").unwrap()]), [""; 0]);

        let open = section(&rule("filter = 'logs.{agent}'"));
        let found = warnings(&open, &plant, &[NodeId::parse("plant/bob").unwrap()]);
        assert!(
            found[0].contains("unlisted") && found[1].contains("'logs.{agent}'") && found[2].contains("plant/bob"),
            "{found:?}"
        );
    }
}
