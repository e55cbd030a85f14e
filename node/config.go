package node

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

// Config is everything that an operator can configure. The zero value of
// a field means its default, see Defaults, unless said otherwise.
type Config struct {
	Name         string        // node name; default the host name
	Data         string        // data directory
	Listen       string        // public port
	TLSCert      string        // PEM file for the public port; with TLSKey, or neither
	TLSKey       string        // PEM file
	TLSClientCA  string        // PEM file of the authorities of clients' certificates; "" takes none
	PublicURL    string        // scheme and host that clients use, where a proxy changes them
	NoWeb        bool          // the public port serves no web pages
	Htpasswd     string        // file of accounts at this node, bcrypt only; "" is none
	AuditLog     string        // file for a line about each change and each refusal, - for standard output; "" is none
	AuditPulls   bool          // about reads too
	PeerListen   string        // Raft and blobs between nodes
	GossipListen string        // memberlist, UDP and TCP
	Advertise    string        // host that others reach this node at; default the local address of the route to Join
	Join         []string      // gossip addresses of any members
	Expect       []string      // names of the first nodes, for orchestrators
	Found        bool          // keep the new mesh, though another mesh has a member of this name at this address
	Zone         string        // site or datacenter
	Weight       int64         // GiB, share of the blobs it owns; 0 owns none; OfDisk: GiB of the data disk
	NoOutside    bool          // it never asks registries outside the mesh
	NoVote       bool          // it never leads, and votes only where no other member may
	Replicas     int           // copies of each blob; set when the mesh is created, ignored later
	SecretFile   string        // one secret or two, see trust.ReadSecrets; default <Data>/mesh.secret
	CacheSize    string        // maximum size of cached blobs: bytes with a unit, or a percentage of the disk
	RepairRate   string        // bytes a second for background replication
	ZoneRate     string        // bytes a second that all nodes of the zone together take from each other zone; 0 is no limit
	Deltas       string        // auto: upgrades cross thin links between zones as their difference; always: thin or not; or never
	ScrubRate    string        // bytes a second at which stored blobs are read again
	OutAfter     time.Duration // other members replicate a member's blobs after it has been down this long; the leader's value is used
	TagReads     string        // linearizable, strict or local
	AllowSparse  bool          // images may be pushed before their blobs; set when the mesh is created, ignored later
	StopDelay    time.Duration // how long Run still serves new clients when it is to end, while /readyz answers 503; 0 stops at once

	Version string           // shown by status
	Log     *slog.Logger     // default discards
	Reload  <-chan os.Signal // each signal has the node Reload; nil is none

	// Quick shortens what waits for silence (elections, suspicion,
	// stabilisation) to fit nodes that share a machine, as in `flotilla dev`
	// and tests, and makes no folders ahead. Never use it across machines.
	Quick bool
	// Unused is how long a blob without a name is kept; default a day. It is for
	// tests: a push must complete in less.
	Unused time.Duration
	// MetricsListen is a port for /metrics alone; "" has it on the public port.
	MetricsListen string
	// TrustedProxies lists the addresses and CIDR networks of proxies whose X-Forwarded-For header
	// is used as the client's address.
	TrustedProxies []string
	// Drain bounds how long a stop waits for requests under way.
	Drain time.Duration

	sizes   sizes         // what CacheSize and the rates say
	machine machine       // the zero value is this one
	moved   movedError    // why Run started the node again
	alone   time.Duration // of metadata.Timing, for tests

	trustedProxies []netip.Prefix // TrustedProxies, parsed

	suspicion int  // of mesh.Timing, for tests
	steady    bool // for tests in which no node fails: a slow one is waited for
}

// sizes are the texts of a Config as numbers; rates are bytes a second.
type sizes struct {
	cache                   share
	repair, zone, scrubbing int64
}

// Defaults are the settings of a node without configuration. Those that depend on
// the machine or on other settings are left empty.
func Defaults() Config {
	return Config{
		Data:         "./flotilla-data",
		Listen:       ":5000",
		PeerListen:   ":5001",
		GossipListen: ":5002",
		Zone:         defaultZone,
		Weight:       OfDisk,
		Replicas:     3,
		CacheSize:    "80%",
		RepairRate:   "64MiB",
		ZoneRate:     "0",
		Deltas:       "auto",
		ScrubRate:    "8MiB",
		OutAfter:     15 * time.Minute,
		TagReads:     string(metadata.Linearizable),
		StopDelay:    5 * time.Second,
		Drain:        30 * time.Second,
	}
}

// OfDisk is the Weight of a node that owns blobs by the size of its data disk.
const OfDisk = -1

// defaultZone is the zone of nodes for which none is configured.
const defaultZone = "default"

var nameRule = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$`)

// Check refuses settings that cannot work, with one line for each that names the
// flag. It looks neither at files nor at the network.
func (c Config) Check() error {
	full, err := c.withDefaults()
	if _, _, notSplit := net.SplitHostPort(c.Advertise); notSplit == nil && !strings.Contains(c.Advertise, "/") {
		err = errors.Join(err, fmt.Errorf("--advertise %q: must be a host name or an address, without a port", c.Advertise))
	}
	return errors.Join(err, full.checkPorts())
}

// listenFlag is an address that a node listens at.
type listenFlag struct{ flag, addr string }

func (c Config) listenFlags() []listenFlag {
	return []listenFlag{{"listen", c.Listen}, {"peer-listen", c.PeerListen}, {"gossip-listen", c.GossipListen}, {"metrics-listen", cmp.Or(c.MetricsListen, ":0")}}
}

// checkPorts refuses two listeners on one port. A node that starts learns that from the system.
func (c Config) checkPorts() error {
	var errs []error
	everywhere := func(host string) bool { return host == "" || net.ParseIP(host).IsUnspecified() }
	all := c.listenFlags()
	for i, a := range all {
		host, port, _ := net.SplitHostPort(a.addr)
		for _, b := range all[i+1:] {
			otherHost, otherPort, err := net.SplitHostPort(b.addr)
			if err == nil && port == otherPort && port != "0" && (host == otherHost || everywhere(host) || everywhere(otherHost)) {
				errs = append(errs, fmt.Errorf("--%s and --%s both use port %s; each needs its own", a.flag, b.flag, port))
			}
		}
	}
	return errors.Join(errs...)
}

// advertisedHost returns Advertise without brackets, as in a URL, and without a port.
// A port does not stop a node, since single nodes of earlier releases run with one.
func (c Config) advertisedHost() string {
	if host, _, err := net.SplitHostPort(c.Advertise); err == nil && !strings.Contains(c.Advertise, "/") {
		c.Log.Warn("the port in --advertise is ignored; other nodes use the ports of --peer-listen and --gossip-listen", "advertise", c.Advertise)
		return host
	}
	return strings.TrimSuffix(strings.TrimPrefix(c.Advertise, "["), "]")
}

// withDefaults fills in defaults and refuses what cannot work, with one line that
// names the flag.
func (c Config) withDefaults() (Config, error) {
	c.trim()
	if c.Name == "" {
		host, err := os.Hostname()
		if err != nil {
			return c, fmt.Errorf("--name: the host has no name: %w", err)
		}
		c.Name = strings.ToLower(host)
	}
	d := Defaults()
	c.Data = cmp.Or(c.Data, d.Data)
	c.Listen = cmp.Or(c.Listen, d.Listen)
	c.PeerListen = cmp.Or(c.PeerListen, d.PeerListen)
	c.GossipListen = cmp.Or(c.GossipListen, d.GossipListen)
	c.Zone = cmp.Or(c.Zone, d.Zone)
	c.Replicas = cmp.Or(c.Replicas, d.Replicas)
	c.SecretFile = cmp.Or(c.SecretFile, filepath.Join(c.Data, "mesh.secret"))
	c.CacheSize = cmp.Or(c.CacheSize, d.CacheSize)
	c.RepairRate = cmp.Or(c.RepairRate, d.RepairRate)
	c.ZoneRate = cmp.Or(c.ZoneRate, d.ZoneRate)
	c.Deltas = cmp.Or(c.Deltas, d.Deltas)
	c.ScrubRate = cmp.Or(c.ScrubRate, d.ScrubRate)
	c.OutAfter = cmp.Or(c.OutAfter, d.OutAfter)
	c.TagReads = cmp.Or(c.TagReads, d.TagReads)
	c.Drain = cmp.Or(c.Drain, d.Drain)
	if c.machine.own == nil {
		c.machine = machine{route: routeTo, own: ownAddresses}
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	c.Advertise = c.advertisedHost()
	err := errors.Join(c.check(), c.readSizes(), c.parseTrustedProxies())
	return c, err
}

// parseTrustedProxies sets trustedProxies. A single address becomes a network of that address.
func (c *Config) parseTrustedProxies() (err error) {
	c.trustedProxies = nil
	for _, text := range entries(c.TrustedProxies) {
		network, _ := netip.ParsePrefix(text)
		if addr, notAddr := netip.ParseAddr(text); notAddr == nil {
			network = netip.PrefixFrom(addr.Unmap(), addr.Unmap().BitLen())
		}
		if !network.IsValid() {
			err = errors.Join(err, fmt.Errorf("--trusted-proxies %q: must be an IP address, or a network such as 10.0.0.0/8", text))
		}
		c.trustedProxies = append(c.trustedProxies, network)
	}
	return err
}

// trim removes blanks around values and empty entries of lists, and ignores the
// letter case of fixed words.
func (c *Config) trim() {
	for _, text := range []*string{
		&c.Name, &c.Data, &c.Listen, &c.MetricsListen, &c.TLSCert, &c.TLSKey, &c.TLSClientCA, &c.PublicURL, &c.Htpasswd, &c.AuditLog,
		&c.PeerListen, &c.GossipListen, &c.Advertise, &c.Zone, &c.SecretFile, &c.TagReads, &c.Deltas,
	} {
		*text = strings.TrimSpace(*text)
	}
	c.TagReads, c.Deltas = strings.ToLower(c.TagReads), strings.ToLower(c.Deltas)
	c.Join, c.Expect = entries(c.Join), entries(c.Expect)
}

// entries returns a list without blanks around its entries and without empty
// ones, such as after a last comma.
func entries(list []string) (out []string) {
	for _, entry := range list {
		if entry = strings.TrimSpace(entry); entry != "" {
			out = append(out, entry)
		}
	}
	return out
}

// check refuses what cannot work, but for sizes.
func (c Config) check() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if !nameRule.MatchString(c.Name) {
		bad("--name %q: use letters, digits, dots, dashes and underscores, at most 63", c.Name)
	}
	if !nameRule.MatchString(c.Zone) {
		bad("--zone %q: use letters, digits, dots, dashes and underscores, at most 63", c.Zone)
	}
	for _, l := range c.listenFlags() {
		if _, port, err := net.SplitHostPort(l.addr); err != nil {
			bad("--%s %q: must be HOST:PORT or :PORT", l.flag, l.addr)
		} else if n, err := strconv.Atoi(port); err != nil || n < 0 || n > 65535 {
			bad("--%s %q: the port is not a number from 0 to 65535", l.flag, l.addr)
		}
	}
	for _, a := range c.Join {
		if _, _, err := net.SplitHostPort(a); err != nil {
			bad("--join %q: must be HOST:PORT, with the gossip port (5002) of a member", a)
		}
	}
	if (c.TLSCert == "") != (c.TLSKey == "") {
		bad("--tls-cert and --tls-key must be used together")
	}
	if c.TLSClientCA != "" && c.TLSCert == "" {
		bad("--tls-client-ca needs --tls-cert and --tls-key")
	}
	if c.AuditPulls && c.AuditLog == "" {
		bad("--audit-pulls needs --audit-log")
	}
	if c.Weight < OfDisk || c.Weight > 1<<31 {
		bad("--weight %d: must be 0 or more, in GiB, or -1 for the size of the data disk", c.Weight)
	}
	if c.Replicas < 1 || c.Replicas > 15 {
		bad("--replicas %d: must be from 1 to 15", c.Replicas)
	}
	if c.StopDelay < 0 {
		bad("--stop-delay %s: must be 0 or more", c.StopDelay)
	}
	if c.OutAfter < time.Second {
		bad("--out-after %s: must be at least a second", c.OutAfter)
	}
	modes := []metadata.TagReads{metadata.Linearizable, metadata.Strict, metadata.Local}
	if !slices.Contains(modes, metadata.TagReads(c.TagReads)) {
		bad("--tag-reads %q: must be linearizable, strict or local", c.TagReads)
	}
	if !slices.Contains([]string{"auto", "always", "never"}, c.Deltas) {
		bad("--deltas %q: must be auto, always or never", c.Deltas)
	}
	if strings.Contains(c.Advertise, "/") {
		bad("--advertise %q: must be a host name or an address, without a port", c.Advertise)
	}
	if len(c.Expect) > 0 && !slices.Contains(c.Expect, c.Name) && len(c.Join) == 0 {
		bad("--expect does not name this node (%s): add --join to join the mesh that they create", c.Name)
	}
	return errors.Join(errs...)
}

// readSizes reads the sizes, once for all.
func (c *Config) readSizes() error {
	var errs []error
	var err error
	if c.sizes.cache, err = parseShare(c.CacheSize); err != nil {
		errs = append(errs, fmt.Errorf("--cache-size: %w", err))
	}
	for _, rate := range []struct {
		flag, text, want string
		least            int64
		none             bool // 0 is no limit
		to               *int64
	}{
		// Slower, and the pieces come so far apart that a source seems silent.
		{"repair-rate", c.RepairRate, "64MiB, at least 64KiB", 64 << 10, false, &c.sizes.repair},
		{"scrub-rate", c.ScrubRate, "64MiB", 1, false, &c.sizes.scrubbing},
		// Slower, and a copy that is passed on in pieces looks dead to the nodes that read it.
		{"zone-rate", c.ZoneRate, "2MiB, at least 16KiB; or 0 for no limit", 16 << 10, true, &c.sizes.zone},
	} {
		s, err := parseShare(rate.text)
		if err != nil || s.percent > 0 || s.bytes < rate.least && (s.bytes > 0 || !rate.none) {
			errs = append(errs, fmt.Errorf("--%s %q: must be bytes per second, such as %s", rate.flag, rate.text, rate.want))
		}
		*rate.to = s.bytes
	}
	return errors.Join(errs...)
}

// share is a number of bytes, or a part of a disk.
type share struct{ bytes, percent int64 }

// of returns how many bytes s is of a disk of this size.
func (s share) of(disk uint64) int64 { return s.bytes + int64(disk/100)*s.percent }

var shareRule = regexp.MustCompile(`^([0-9]+) ?(%|[KMGT]I?B?)?$`)

func parseShare(text string) (share, error) {
	m := shareRule.FindStringSubmatch(strings.ToUpper(strings.TrimSpace(text)))
	if m == nil {
		return share{}, fmt.Errorf("%q: must be a size (500GiB) or a percentage of the disk (80%%)", text)
	}
	n, err := strconv.ParseInt(m[1], 10, 64)
	if err != nil {
		return share{}, fmt.Errorf("%q: too large", text)
	}
	switch m[2] {
	case "":
		return share{bytes: n}, nil
	case "%":
		if n > 100 {
			return share{}, fmt.Errorf("%q: more than the whole disk", text)
		}
		return share{percent: n}, nil
	}
	shift := 10 * (1 + strings.Index("KMGT", m[2][:1]))
	if n > math.MaxInt64>>shift {
		return share{}, fmt.Errorf("%q: too large", text)
	}
	return share{bytes: n << shift}, nil
}
