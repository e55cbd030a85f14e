package node

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/address"
)

// Config holds the settings of a node. Unless noted otherwise, a zero field selects the value in
// Defaults. No field may hold a secret, because the archive for bug reports lists them all.
type Config struct {
	Name         string        // node name; defaults to the host name
	Data         string        // data directory
	Listen       string        // address of the public port
	TLSCert      string        // PEM certificate of the public port; requires TLSKey
	TLSKey       string        // PEM private key for TLSCert
	TLSClientCA  string        // PEM file of the CAs for client certificates; "" accepts none
	PublicURL    string        // scheme and host that clients use, if a proxy changes them
	RegistryName string        // host by which image references name this mesh through a mirror configuration; optional
	NoWeb        bool          // disables the web pages
	Htpasswd     string        // file of accounts local to this node, bcrypt only; optional
	AuditLog     string        // file that records each change and refusal; "-" is standard output, "" disables it
	AuditPulls   bool          // records reads in the audit log too
	PeerListen   string        // address for Raft and blob transfers between nodes
	GossipListen string        // address for memberlist, UDP and TCP
	Advertise    string        // host at which other nodes reach this one; defaults to the source address of the route to Join
	Join         []string      // gossip addresses of any members
	Expect       []string      // names of the initial nodes, for orchestrators that start them together
	Found        bool          // keeps a new mesh even if another mesh has a member with this name and address
	IgnoreStrays []string      // names of nodes from another copy of the mesh, which never make this node outdated
	Zone         string        // site or datacenter
	Weight       int64         // share of the blobs that the node owns, in GiB; 0 owns none, OfDisk uses the disk size or Capacity
	NoOutside    bool          // the node never contacts upstream registries
	NoVote       bool          // the node never leads, and votes only if no other member may
	Replicas     int           // copies of each blob; set when the mesh is created, ignored later
	SecretFile   string        // file with one or two secrets, see trust.ReadSecrets; defaults to <Data>/mesh.secret
	CacheSize    string        // maximum size of cached blobs: bytes with a unit, or a percentage of the disk
	RepairRate   string        // bytes per second for background replication and downloads
	ZoneRate     string        // bytes per second that this whole zone receives from each other zone; 0 is unlimited
	Deltas       string        // delta transfers between zones: auto (on slow links), always or never
	ScrubRate    string        // bytes per second at which stored blobs are verified
	OutAfter     time.Duration // downtime after which a member's blobs are replicated elsewhere; the leader's value applies
	TagReads     string        // consistency of tag reads: linearizable, strict or local
	Open         bool          // every client may pull, push and delete while there are no accounts; set when the mesh is created
	AllowSparse  bool          // images may be pushed before their blobs; set when the mesh is created, ignored later
	StopDelay    time.Duration // how long Run keeps serving after ctx ends, while /readyz answers 503; 0 stops at once

	Version string           // version shown in the status
	Log     *slog.Logger     // nil discards the log
	Reload  <-chan os.Signal // each signal triggers Node.Reload; optional

	// UnknownSettings describes the names in the node's file or environment that match no setting. They stop a node
	// that has no mesh yet, and are a warning at a member.
	UnknownSettings []string
	// LogDrops, if set, returns how many lines Log has dropped, and whether its output is stalled now.
	LogDrops func() (lines uint64, isStalled bool)

	// Quick shortens the timeouts of elections, suspicion and stabilization for nodes that share a
	// machine, as in `flotilla dev` and tests. It also skips creating the blob directories in
	// advance. Never use it across machines.
	Quick bool
	// Unused is how long an unreferenced blob is kept; the default is a day. It is meant for tests,
	// and must be longer than any push.
	Unused time.Duration
	// MetricsListen is the address of a separate port for /metrics. If empty, the public port serves
	// them.
	MetricsListen string
	// TrustedProxies lists the addresses and CIDR networks of proxies whose X-Forwarded-For header
	// is used as the client's address.
	TrustedProxies []string
	// FailureDomain names the machine or rack that the node shares with other nodes of its zone. If
	// empty, the node is taken to fail independently of the others.
	FailureDomain string
	// FeatureLevel is the highest feature level that the node announces, so that an upgrade can be
	// undone. 0 announces the level of this version.
	FeatureLevel int
	// Drain limits how long a shutdown waits for requests in progress.
	Drain time.Duration
	// Capacity is the most space that the data directory may take: bytes with a unit, or a percentage
	// of the disk. Empty or 0 means the whole disk.
	Capacity string
	// VolumeSize is the size that was requested for the data volume, in bytes with a unit. It stands in
	// for Capacity, except in a data directory that was created without either and may hold more.
	VolumeSize string
	// MinFree is the free space of the disk below which cached blobs are evicted, in the same forms.
	// Empty or 0 means that only the reserve for metadata stays free.
	MinFree string
	// Apply is the path of a configuration document that the node applies when it creates a mesh, and
	// whenever the file changes. It is optional.
	Apply string
	// DirectLogin lets a client that names the node by its address log in there; see auth.Config.
	DirectLogin bool
	// AlwaysDelayStop makes StopDelay apply even if there were no recent clients.
	AlwaysDelayStop bool
	// Supervisor is told about starts and reloads. It is optional.
	Supervisor Supervisor
	// Managed says that an orchestrator runs the node, and never two of the same name. The node then
	// replaces a dead member of its name, joins again after a removal, and idles after a drain.
	Managed bool
	// Recover requests a recovery from the loss of the quorum, and needs Managed. It is an ID of the
	// operator's choice, and each ID acts at most once. In a mesh of several zones it is ID@ZONE, which
	// names the one zone that may recover.
	Recover string
	// EdgeOf is the URL of a centre. It makes the mesh a site, and this node one that may poll.
	EdgeOf string
	// EdgeTokenFile holds the token with which the site enrols. It may be absent afterwards.
	EdgeTokenFile string
	// EdgeName is the name under which a reusable token enrols the site; the default is the host name.
	EdgeName string
	// EdgeCA is a PEM file of further authorities for the centre's certificate. It is optional.
	EdgeCA string

	// Network listens and dials for the node. The zero value is the machine's network.
	Network network.Network
	// NewBucketReader returns an S3 client for the mesh's bucket, without sending a request. With nil, the node can use none.
	NewBucketReader func(admin.Bucket) (BucketReader, error)

	sizes         parsedSizes          // the sizes and rates, parsed
	addressChange address.ChangedError // set when Run restarts the node with a new address
	isRecoveryDue bool                 // set when Run restarts the node that was chosen to recover the mesh
	isFenceNew    bool                 // set when Run restarts a node that has just met a later epoch
	isRestartable bool                 // set by Run
	keptPort      *publicPort          // set when Run restarts a node for a failover
	onStart       func(*Node)          // receives each node that Run starts, for tests
	aloneTimeout  time.Duration        // metadata.Timing.Alone, for tests
	passwordCost  int                  // bcrypt cost of new passwords, for tests; zero selects the default
	testMinLevel  int                  // replaces metadata.MinLevel, so that a test can write the data of an old level
	scrubDelay    time.Duration        // replaces firstScrubDelay, for tests

	runtimePullDelay time.Duration // mirror.Config.RuntimePullDelay, for tests

	trustedProxies []netip.Prefix // TrustedProxies, parsed

	adjustTiming func(*timing)    // for tests; may be nil
	catalogClock func() time.Time // metadata.Config.Now, for tests
	probeDisk    func()           // replaces Node.probeLogDisk, for tests; may be nil
}

// parsedSizes holds the sizes of a Config as numbers. Rates are in bytes per second.
type parsedSizes struct {
	cache, capacity, minFree        sizeOrPercent
	volume                          sizeOrPercent
	repairRate, zoneRate, scrubRate int64
	wholeDiskWeight                 int64 // set by openDisk: what OfDisk means without a capacity; 0 if the weight was given
}

// Defaults returns the default settings. Those that depend on the machine or on other settings are
// left empty.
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
		Capacity:     "0",
		VolumeSize:   "0",
		MinFree:      "0",
	}
}

// OfDisk, as Config.Weight, sets the weight to the size of the data disk in GiB, or to Capacity if that
// is less when the node joins.
const OfDisk = -1

// defaultZone is the zone of nodes for which none is configured.
const defaultZone = "default"

var namePattern = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$`)

// domainPattern allows longer names than namePattern, because those of Kubernetes' machines can be.
var domainPattern = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9._-]{0,126}[A-Za-z0-9])?$`)

// Check validates the settings without accessing files or the network. The error has one line for
// each invalid flag.
func (c Config) Check() error {
	full, err := c.withDefaults()
	if _, _, notSplit := net.SplitHostPort(c.Advertise); notSplit == nil && !strings.Contains(c.Advertise, "/") {
		err = errors.Join(err, fmt.Errorf("--advertise %q: must be a host name or an address, without a port", c.Advertise))
	}
	return errors.Join(err, full.checkPortConflicts())
}

// listenFlag is a listen address and the name of the flag that sets it.
type listenFlag struct{ flag, addr string }

func (c Config) listenFlags() []listenFlag {
	return []listenFlag{{"listen", c.Listen}, {"peer-listen", c.PeerListen}, {"gossip-listen", c.GossipListen}, {"metrics-listen", cmp.Or(c.MetricsListen, ":0")}}
}

// checkPortConflicts rejects two listeners on the same port. Only Config.Check calls it, because at startup
// the operating system reports the conflict.
func (c Config) checkPortConflicts() error {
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

// normalizeAdvertise returns Advertise without IPv6 brackets and without a port. A port causes only
// a warning, because single nodes of earlier releases run with one.
func (c Config) normalizeAdvertise() string {
	if host, _, err := net.SplitHostPort(c.Advertise); err == nil && !strings.Contains(c.Advertise, "/") {
		c.Log.Warn("the port in --advertise is ignored; other nodes use the ports of --peer-listen and --gossip-listen", "advertise", c.Advertise)
		return host
	}
	return strings.TrimSuffix(strings.TrimPrefix(c.Advertise, "["), "]")
}

// withDefaults returns c with defaults filled in and sizes parsed. The error has one line for each
// invalid flag.
func (c Config) withDefaults() (Config, error) {
	c.normalizeStrings()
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
	c.Capacity = cmp.Or(c.Capacity, d.Capacity)
	c.VolumeSize = cmp.Or(c.VolumeSize, d.VolumeSize)
	c.MinFree = cmp.Or(c.MinFree, d.MinFree)
	c.RepairRate = cmp.Or(c.RepairRate, d.RepairRate)
	c.ZoneRate = cmp.Or(c.ZoneRate, d.ZoneRate)
	c.Deltas = cmp.Or(c.Deltas, d.Deltas)
	c.ScrubRate = cmp.Or(c.ScrubRate, d.ScrubRate)
	c.OutAfter = cmp.Or(c.OutAfter, d.OutAfter)
	c.TagReads = cmp.Or(c.TagReads, d.TagReads)
	c.Drain = cmp.Or(c.Drain, d.Drain)
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	c.Advertise = c.normalizeAdvertise()
	err := errors.Join(c.validate(), c.parseSizes(), c.parseTrustedProxies(), c.validateEdge())
	return c, err
}

// parseTrustedProxies sets trustedProxies. A single address becomes a network of that address.
func (c *Config) parseTrustedProxies() (err error) {
	c.trustedProxies = nil
	for _, text := range trimEntries(c.TrustedProxies) {
		prefix, _ := netip.ParsePrefix(text)
		if addr, notAddr := netip.ParseAddr(text); notAddr == nil {
			prefix = netip.PrefixFrom(addr.Unmap(), addr.Unmap().BitLen())
		}
		if !prefix.IsValid() {
			err = errors.Join(err, fmt.Errorf("--trusted-proxies %q: must be an IP address, or a network such as 10.0.0.0/8", text))
		}
		c.trustedProxies = append(c.trustedProxies, prefix)
	}
	return err
}

// registryNamePattern matches a host that clients recognise as a registry. They take a name without a
// dot or a port for an account at Docker Hub.
var registryNamePattern = regexp.MustCompile(`^[a-z0-9]+(-+[a-z0-9]+)*((\.[a-z0-9]+(-+[a-z0-9]+)*)+(:[0-9]{1,5})?|:[0-9]{1,5})$`)

// normalizeStrings trims spaces around values, drops empty list entries, and lowercases keywords.
func (c *Config) normalizeStrings() {
	for _, text := range []*string{
		&c.Name, &c.Data, &c.Listen, &c.MetricsListen, &c.TLSCert, &c.TLSKey, &c.TLSClientCA, &c.PublicURL, &c.Htpasswd, &c.AuditLog, &c.Apply,
		&c.PeerListen, &c.GossipListen, &c.Advertise, &c.Zone, &c.FailureDomain, &c.SecretFile, &c.TagReads, &c.Deltas, &c.RegistryName, &c.Recover,
		&c.EdgeOf, &c.EdgeTokenFile, &c.EdgeName, &c.EdgeCA,
	} {
		*text = strings.TrimSpace(*text)
	}
	c.TagReads, c.Deltas = strings.ToLower(c.TagReads), strings.ToLower(c.Deltas)
	c.Join, c.Expect = trimEntries(c.Join), trimEntries(c.Expect)
}

// trimEntries trims spaces around each entry and drops empty ones, such as the one after a trailing
// comma.
func trimEntries(list []string) (out []string) {
	for _, entry := range list {
		entry = strings.TrimSpace(entry)
		if entry != "" {
			out = append(out, entry)
		}
	}
	return out
}

// validate checks all settings except those that parseSizes and parseTrustedProxies check.
func (c Config) validate() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if !namePattern.MatchString(c.Name) {
		bad("--name %q: use letters, digits, dots, dashes and underscores, at most 63", c.Name)
	}
	if !namePattern.MatchString(c.Zone) {
		bad("--zone %q: use letters, digits, dots, dashes and underscores, at most 63", c.Zone)
	}
	if c.FailureDomain != "" && !domainPattern.MatchString(c.FailureDomain) {
		bad("--failure-domain %q: use letters, digits, dots, dashes and underscores, at most 128", c.FailureDomain)
	}
	if id, zone, hasZone := strings.Cut(c.Recover, "@"); c.Recover != "" && (!namePattern.MatchString(id) || (hasZone && !namePattern.MatchString(zone))) {
		bad("--recover %q: must be ID or ID@ZONE, each of at most 63 letters, digits, dots, dashes and underscores", c.Recover)
	}
	if c.Recover != "" && !c.Managed {
		bad("--recover needs --managed; without an orchestrator, use flotilla recover")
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
	if err := auth.CheckPublicURL(c.PublicURL); err != nil {
		bad("--public-url: %w", err)
	}
	if c.RegistryName != "" && !registryNamePattern.MatchString(c.RegistryName) {
		bad("--registry-name %q: must be a host in lower case with a dot or a port, such as registry.internal", c.RegistryName)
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
	if c.FeatureLevel != 0 && c.FeatureLevel < c.minLevel() {
		bad("--feature-level %d: must be %d or more; remove the setting to finish the earlier upgrade", c.FeatureLevel, c.minLevel())
	}
	if c.StopDelay < 0 {
		bad("--stop-delay %s: must be 0 or more", c.StopDelay)
	}
	if c.Drain < 0 {
		bad("--stop-timeout %s: must be 0 or more", c.Drain)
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

// minCapacity is the smallest Capacity, in bytes. A smaller number has most likely lost its unit.
const minCapacity = 1 << 20

// parseSizes parses the sizes and rates into c.sizes.
func (c *Config) parseSizes() error {
	var errs []error
	var err error
	if c.sizes.cache, err = parseSizeOrPercent(c.CacheSize); err != nil {
		errs = append(errs, fmt.Errorf("--cache-size: %w", err))
	}
	for _, limit := range []struct {
		flag, text string
		to         *sizeOrPercent
	}{{"capacity", c.Capacity, &c.sizes.capacity}, {"volume-size", c.VolumeSize, &c.sizes.volume}} {
		if *limit.to, err = parseSizeOrPercent(limit.text); err != nil {
			errs = append(errs, fmt.Errorf("--%s: %w", limit.flag, err))
		} else if bytes := limit.to.bytes; bytes > 0 && bytes < minCapacity {
			errs = append(errs, fmt.Errorf("--%s %q: must be at least 1MiB, or 0 for the whole disk", limit.flag, limit.text))
		}
	}
	if c.sizes.minFree, err = parseSizeOrPercent(c.MinFree); err != nil {
		errs = append(errs, fmt.Errorf("--min-free: %w", err))
	}
	for _, rate := range []struct {
		flag, text, want string
		least            int64
		none             bool // 0 is allowed and means unlimited
		to               *int64
	}{
		// Below this minimum, chunks arrive so far apart that the source appears stalled.
		{"repair-rate", c.RepairRate, "64MiB, at least 64KiB", 64 << 10, false, &c.sizes.repairRate},
		{"scrub-rate", c.ScrubRate, "64MiB", 1, false, &c.sizes.scrubRate},
		// Below this minimum, a blob that is relayed in chunks appears stalled to the nodes that
		// read it.
		{"zone-rate", c.ZoneRate, "2MiB, at least 16KiB; or 0 for no limit", 16 << 10, true, &c.sizes.zoneRate},
	} {
		s, err := parseSizeOrPercent(rate.text)
		if err != nil || s.percent > 0 || (s.bytes < rate.least && (s.bytes > 0 || !rate.none)) {
			errs = append(errs, fmt.Errorf("--%s %q: must be bytes per second, such as %s", rate.flag, rate.text, rate.want))
		}
		*rate.to = s.bytes
	}
	return errors.Join(errs...)
}

// sizeOrPercent is a size in bytes or as a percentage of a disk. At most one field is set.
type sizeOrPercent struct{ bytes, percent int64 }

// bytesFor returns s in bytes, for a disk of the given size.
func (s sizeOrPercent) bytesFor(disk uint64) int64 { return s.bytes + int64(disk/100)*s.percent }

// sizePattern matches a number and its unit, in upper case. Helm prints a large integer as 2e+06.
var sizePattern = regexp.MustCompile(`^([0-9]+)(\.[0-9]+)?(E\+?[0-9]{1,2})? ?(%|B|[KMGTP]I?B?)?$`)

func parseSizeOrPercent(text string) (sizeOrPercent, error) {
	m := sizePattern.FindStringSubmatch(strings.ToUpper(strings.TrimSpace(text)))
	if m == nil {
		return sizeOrPercent{}, fmt.Errorf("%q: must be a size (500GiB) or a percentage of the disk (80%%)", text)
	}
	number, _ := new(big.Rat).SetString(m[1] + m[2] + m[3])
	shift := 0
	if m[4] != "" {
		shift = 10 * (1 + strings.Index("KMGTP", m[4][:1]))
	}
	n := new(big.Int).Lsh(number.Num(), uint(shift))
	n.Quo(n, number.Denom())
	switch {
	case shift == 0 && !number.IsInt():
		return sizeOrPercent{}, fmt.Errorf("%q: a fraction needs a unit such as GiB; bytes and percentages are whole numbers", text)
	case !n.IsInt64():
		return sizeOrPercent{}, fmt.Errorf("%q: too large", text)
	case m[4] != "%":
		return sizeOrPercent{bytes: n.Int64()}, nil
	case n.Int64() > 100:
		return sizeOrPercent{}, fmt.Errorf("%q: more than the whole disk", text)
	}
	return sizeOrPercent{percent: n.Int64()}, nil
}
