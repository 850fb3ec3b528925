//! The sites of the topology `regions`: each site of one topology becomes a region, whose zones are the sites of another.

use std::time::Duration;

use super::NAME;
use crate::topology::spec::{Link, Site, Topology};

/// Separates the region from the zone in the name of a site.
const SEPARATOR: char = '.';

/// Regions and zones are numbered in the order of their topology's sites. The first region leads the directory.
pub(super) struct Map<'a> {
    pub(super) planet: &'a Topology,
    pub(super) metro: &'a Topology,
}

impl Map<'_> {
    pub(super) fn regions(&self) -> usize {
        self.planet.sites.len()
    }

    pub(super) fn zones(&self) -> usize {
        self.metro.sites.len()
    }

    pub(super) fn region(&self, region: usize) -> &str {
        &self.planet.sites[region].name
    }

    pub(super) fn site(&self, region: usize, zone: usize) -> String {
        site(self.region(region), &self.metro.sites[zone].name)
    }

    pub(super) fn round_trip(&self, a: usize, b: usize) -> Duration {
        self.planet.round_trip(self.region(a), self.region(b))
    }

    /// The site of each node, in the order of their ids: `main/1` with a node in the first zone of each region, then each region's cell.
    pub(super) fn nodes(&self) -> Vec<String> {
        let main = (0..self.regions()).map(|region| self.site(region, 0));
        main.chain(self.places().map(|(region, zone)| self.site(region, zone))).collect()
    }

    /// The index in [`nodes`](Self::nodes) of a node of a region's cell.
    pub(super) fn node(&self, region: usize, zone: usize) -> usize {
        self.regions() + region * self.zones() + zone
    }

    /// All zones of all regions. A region's gateway and members are in its first zone.
    pub(super) fn topology(&self) -> Topology {
        let sites = self.places().map(|(region, zone)| {
            let first = u32::from(zone == 0);
            Site { name: self.site(region, zone), nodes: 1 + first, gateways: first, members: first }
        });
        let (regions, zones) = (&self.planet.sites, &self.metro.sites);
        let mut links = Vec::new();
        for region in regions {
            let near = |link| renamed(link, |a, b| [site(&region.name, a), site(&region.name, b)]);
            links.extend(self.metro.links.iter().map(near));
        }
        for (from, to) in zones.iter().flat_map(|from| zones.iter().map(move |to| (from, to))) {
            let far = |link| renamed(link, |a, b| [site(a, &from.name), site(b, &to.name)]);
            links.extend(self.planet.links.iter().map(far));
        }
        Topology {
            name: NAME.into(),
            source: format!("{} between regions, {} within each", self.planet.name, self.metro.name),
            timing: self.planet.timing,
            home: self.site(0, 0),
            sites: sites.collect(),
            links,
            changes: Vec::new(),
        }
    }

    fn places(&self) -> impl Iterator<Item = (usize, usize)> {
        let zones = self.zones();
        (0..self.regions()).flat_map(move |region| (0..zones).map(move |zone| (region, zone)))
    }
}

/// The region of a site. A site without zones is a region of its own.
pub(super) fn region_of(site: &str) -> &str {
    site.split_once(SEPARATOR).map_or(site, |(region, _)| region)
}

fn site(region: &str, zone: &str) -> String {
    format!("{region}{SEPARATOR}{zone}")
}

fn renamed(link: &Link, ends: impl Fn(&str, &str) -> [String; 2]) -> Link {
    let rename = |sites: &Option<[String; 2]>| sites.as_ref().map(|[a, b]| ends(a, b));
    Link { between: rename(&link.between), from_to: rename(&link.from_to), ..link.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_of_one_region_are_as_near_as_in_metro_and_all_others_as_far_as_on_the_planet() {
        let (planet, metro) = (Topology::find("planet").unwrap(), Topology::find("metro").unwrap());
        let map = Map { planet: &planet, metro: &metro };
        let topology = map.topology();
        assert_eq!((topology.sites.len(), topology.links.len()), (9, 36));
        for (a, b) in map.places().flat_map(|a| map.places().map(move |b| (a, b))) {
            let (from, to) = (map.site(a.0, a.1), map.site(b.0, b.1));
            let expected = match a.0 == b.0 {
                true => metro.round_trip(&metro.sites[a.1].name, &metro.sites[b.1].name),
                false => map.round_trip(a.0, b.0),
            };
            assert_eq!(topology.round_trip(&from, &to), expected, "{from} to {to}");
            assert_eq!(expected.is_zero(), a == b);
            assert_eq!(region_of(&from) == region_of(&to), a.0 == b.0);
        }
    }

    #[test]
    fn the_directory_has_a_voter_in_each_region_and_each_cell_a_node_in_each_zone() {
        let (planet, metro) = (Topology::find("planet").unwrap(), Topology::find("metro").unwrap());
        let map = Map { planet: &planet, metro: &metro };
        let nodes = map.nodes();
        assert_eq!(nodes.len(), 12);
        assert_eq!(nodes[..3], ["virginia.zone-1", "ireland.zone-1", "tokyo.zone-1"]);
        assert!(map.places().all(|(region, zone)| nodes[map.node(region, zone)] == map.site(region, zone)));
        // The first node leads the directory.
        assert_eq!(planet.home, map.region(0));
    }
}
