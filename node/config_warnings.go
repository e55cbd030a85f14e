package node

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

// ignoredFlagWarnings returns a warning for each flag that does not have its expected effect, mostly
// because the mesh was created with another value.
func ignoredFlagWarnings(cfg Config, c metadata.Cluster) (lines []string) {
	if cfg.Replicas != c.Replicas && cfg.Replicas != Defaults().Replicas {
		lines = append(lines, fmt.Sprintf("--replicas %d has no effect: the mesh keeps %d copies of each blob; to change that, use flotilla settings set copies", cfg.Replicas, c.Replicas))
	}
	if cfg.AllowSparse && !c.AllowSparse {
		lines = append(lines, "--allow-sparse has no effect: the mesh was created without it")
	}
	if cfg.Zone == "outside" {
		lines = append(lines, "--zone outside: traffic from upstreams has the same name, and is counted and limited together with that of this zone; choose another name")
	}
	return lines
}

// warnOfIgnoredFlags logs ignoredFlagWarnings. Call it after the node has joined its mesh.
func (n *Node) warnOfIgnoredFlags() {
	for _, line := range append(ignoredFlagWarnings(n.cfg, n.catalog.Cluster()), zoneSpellingWarnings(n.catalog.Members())...) {
		n.log.Warn(line)
	}
}

// minBareSize is the smallest size or rate, in bytes, that is plausible without a unit.
const minBareSize = 16 << 10

// LikelyMistakes returns an error for each setting that a node accepts, although it hardly does what
// was meant.
func (c Config) LikelyMistakes() (mistakes []error) {
	for _, p := range c.Paths() {
		if strings.HasPrefix(p.Path, "~") {
			mistakes = append(mistakes, fmt.Errorf("--%s %s: only a shell expands ~, so this is a directory of that name; write the full path, or ./%[2]s to keep it", p.Flag, p.Path))
		}
	}
	for _, s := range []struct{ flag, text, meant string }{
		{"cache-size", c.CacheSize, "GiB or %"}, {"min-free", c.MinFree, "GiB or %"}, {"scrub-rate", c.ScrubRate, "MiB"},
	} {
		if n, err := strconv.Atoi(s.text); err == nil && n > 0 && n < minBareSize {
			mistakes = append(mistakes, fmt.Errorf("--%s %s: without a unit this is %d bytes; add a unit such as %s", s.flag, s.text, n, s.meant))
		}
	}
	if c.Zone != defaultZone && strings.EqualFold(c.Zone, defaultZone) {
		mistakes = append(mistakes, fmt.Errorf("--zone %s: nodes without --zone are in the zone %s, which is another one", c.Zone, defaultZone))
	}
	return mistakes
}

// zoneSpellingWarnings warns of zones whose names differ only in case. The mesh takes them for
// separate zones, and may count two copies in one place as safe from its loss.
func zoneSpellingWarnings(members []metadata.Member) (lines []string) {
	zones := map[string]bool{}
	for _, m := range members {
		zones[m.Zone] = true
	}
	spellings := map[string]string{}
	for _, zone := range slices.Sorted(maps.Keys(zones)) {
		if other, ok := spellings[strings.ToLower(zone)]; ok {
			lines = append(lines, fmt.Sprintf("the zones %s and %s differ only in case, but count as two zones: give their nodes the same --zone", other, zone))
		}
		spellings[strings.ToLower(zone)] = zone
	}
	return lines
}

// checkZoneSpelling returns an error if zone is not in known, but differs from a known zone only in case.
func checkZoneSpelling(zone string, known []string) error {
	if i := slices.IndexFunc(known, func(other string) bool { return strings.EqualFold(other, zone) }); i >= 0 && !slices.Contains(known, zone) {
		return fmt.Errorf("%s differs only in case from the zone %s of other members, but would count as another zone", zone, known[i])
	}
	return nil
}

// readKnownZones returns the zones of the other nodes that gossip has saved in a data directory.
func readKnownZones(dir string) (zones []string) {
	for _, p := range readKnownPeers(dir) {
		zones = append(zones, p.Zone)
	}
	return zones
}

// readKnownPeers returns the other nodes that gossip has saved in a data directory. The file is only a hint, so errors are ignored.
func readKnownPeers(dir string) (peers []gossip.Peer) {
	b, _ := os.ReadFile(filepath.Join(dir, datadir.KnownPeersFile))
	_ = json.Unmarshal(b, &peers)
	return peers
}
