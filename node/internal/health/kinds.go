package health

import (
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
)

// Code identifies a kind of warning. Scripts depend on codes, so a released one never changes.
type Code string

// Each code has a row in the table of kinds.
const (
	PullsFailing       Code = "pulls-failing"
	PushesFailing      Code = "pushes-failing"
	LinkBroken         Code = "link-broken"
	NoQuorum           Code = "no-quorum"
	UpgradeUnfinished  Code = "upgrade-unfinished"
	MetadataResync     Code = "metadata-resync"
	MetadataWaiting    Code = "metadata-waiting"
	MetadataOutdated   Code = "metadata-outdated"
	LeaderRefused      Code = "leader-refused"
	RecoveryLoss       Code = "recovery-loss"
	RemovedNodes       Code = "removed-nodes"
	MetadataRepaired   Code = "metadata-repaired"
	MetadataMismatch   Code = "metadata-mismatch"
	AddressTaken       Code = "address-taken"
	DiskFull           Code = "disk-full"
	DiskUnwritable     Code = "disk-unwritable"
	DiskLow            Code = "disk-low"
	DiskFailing        Code = "disk-failing"
	Overloaded         Code = "overloaded"
	CertificateExpiry  Code = "certificate-expiry"
	CertificateDefect  Code = "certificate-defect"
	Isolated           Code = "isolated"
	MetadataUnwritable Code = "metadata-unwritable"
	ApplyFailing       Code = "apply-failing"
	UpstreamAccount    Code = "upstream-account"
	UpstreamDown       Code = "upstream-down"
	Unclassified       Code = "unclassified"
	StrayNode          Code = "stray-node"
	MemberDuplicate    Code = "member-duplicate"
	MembersDown        Code = "members-down"
	MemberSlow         Code = "member-slow"
	MemberSilent       Code = "member-silent"
	MeshOfTwo          Code = "mesh-of-two"
	BucketFailing      Code = "bucket-failing"
	BucketSaves        Code = "bucket-saves"
	BlobsLost          Code = "blobs-lost"
	BlobsUnavailable   Code = "blobs-unavailable"
	ImagesBroken       Code = "images-broken"
	BlobsUncounted     Code = "blobs-uncounted"
	BlobsShort         Code = "blobs-short"
	PinBlobsMissing    Code = "pin-blobs-missing"
	BlobsInOneZone     Code = "blobs-in-one-zone"
	BlobsInOneDomain   Code = "blobs-in-one-domain"
	RepairBlocked      Code = "repair-blocked"
	DrainWaiting       Code = "drain-waiting"
	SurvivalGoal       Code = "survival-goal"
	Placement          Code = "placement"
	Pins               Code = "pins"
	PinMembersDown     Code = "pin-members-down"
	RunningImages      Code = "running-images"
	MachinesBypass     Code = "machines-bypass"
	MachinesUnknown    Code = "machines-unknown"
	ScanResult         Code = "scan-result"
	ScanAccess         Code = "scan-access"
	Quotas             Code = "quotas"
	VoterPlacement     Code = "voter-placement"
	ZoneSpelling       Code = "zone-spelling"
	IssuerKeys         Code = "issuer-keys"
	NodeSSO            Code = "node-sso"
	SSO                Code = "sso"
	MeshOpen           Code = "mesh-open"
	NodeAccounts       Code = "node-accounts"
	Accounts           Code = "accounts"
	BlockedNames       Code = "blocked-names"
	NodeTokenServer    Code = "node-token-server"
	TokenServer        Code = "token-server"
	UpstreamSecret     Code = "upstream-secret"
	Upstreams          Code = "upstreams"
	Syncs              Code = "syncs"
	Edge               Code = "edge"
	Sites              Code = "sites"
	SitesOutdated      Code = "sites-outdated"
	SiteWithoutImage   Code = "site-without-image"
	SiteRunningImages  Code = "site-running-images"
	Retention          Code = "retention"
	Webhooks           Code = "webhooks"
	Signing            Code = "signing"
	SettingsUnsafe     Code = "settings-unsafe"
	Blocks             Code = "blocks"
	BlockedRunning     Code = "blocked-running"
	BlockedTags        Code = "blocked-tags"
	ApplyDiffers       Code = "apply-differs"
	BundleKey          Code = "bundle-key"
	SealedValues       Code = "sealed-values"
	SecretsStolen      Code = "secrets-stolen"
	SecretRotation     Code = "secret-rotation"
	TLSReload          Code = "tls-reload"
	AuditLog           Code = "audit-log"
	LogStalled         Code = "log-stalled"
	SettingUnknown     Code = "setting-unknown"
	ClockSkew          Code = "clock-skew"
	LevelHeld          Code = "level-held"
)

// Kind has the properties that all warnings with one Code share.
type Kind struct {
	Code     Code
	Severity string   // see admin.Warning
	Scope    string   // see admin.Warning
	Summary  string   // completes the sentence "images can be pulled, but ..."
	More     web.More // where the details are

	// isWitnessed marks a condition of the mesh that only some nodes may notice. They tell the others.
	isWitnessed bool
	// recovery is logged when the condition ends, and Summary when it begins. Without it, neither is.
	recovery string
}

const (
	critical, warning, info = admin.SeverityCritical, admin.SeverityWarning, admin.SeverityInfo
	node, wholeMesh         = admin.ScopeNode, admin.ScopeMesh
)

// Links from a warning to the page or command that shows its details.
var (
	seeNodes     = web.More{Page: "#nodes", Name: "Nodes"}
	seePins      = web.More{Page: "/pins", Name: "Pins"}
	seeBroken    = web.More{Command: "flotilla broken"}
	seeBucket    = web.More{Command: "flotilla bucket status"}
	seeBlocks    = web.More{Page: "/blocks", Name: "Blocks", Command: "flotilla block list"}
	seeStatus    = web.More{Command: "flotilla status"}
	seeSecrets   = web.More{Command: "flotilla secret status"}
	seeMachines  = web.More{Command: "flotilla machines"}
	seeAccess    = web.More{Page: "/access", Name: "Access", Command: "flotilla status"}
	seeUpstreams = web.More{Page: "/upstreams", Name: "Upstreams", Command: "flotilla upstream list"}
)

// Kinds lists all kinds of warnings, in the order in which the status shows them.
var Kinds = []Kind{
	{Code: PullsFailing, Severity: critical, Scope: node, Summary: "most pulls fail", More: seeStatus,
		recovery: "pulls no longer fail"},
	{Code: PushesFailing, Severity: critical, Scope: node, Summary: "most pushes fail", More: seeStatus,
		recovery: "pushes no longer fail"},
	{Code: LinkBroken, Severity: warning, Scope: wholeMesh, Summary: "members cannot connect to each other", More: seeStatus},
	{Code: MetadataResync, Severity: info, Scope: node, Summary: "the node is fetching all metadata from the leader"},
	{Code: MetadataWaiting, Severity: warning, Scope: node, Summary: "the node cannot use its Raft log, and waits for the other members", More: seeStatus},
	{Code: MetadataOutdated, Severity: critical, Scope: node, Summary: "the node runs on an old copy of its data directory, and refuses clients", More: seeStatus},
	{Code: LeaderRefused, Severity: warning, Scope: wholeMesh, Summary: "a member refuses the leader", More: seeStatus, isWitnessed: true},
	{Code: RecoveryLoss, Severity: critical, Scope: node, Summary: "acknowledged changes may be lost", More: seeStatus},
	{Code: RemovedNodes, Severity: warning, Scope: wholeMesh, Summary: "nodes that a failover has removed may still run", More: seeStatus},
	{Code: MetadataRepaired, Severity: info, Scope: node, Summary: "the node has repaired its metadata", More: seeStatus},
	{Code: AddressTaken, Severity: critical, Scope: wholeMesh, Summary: "a member's address belongs to another mesh", More: seeStatus, isWitnessed: true},
	{Code: MetadataMismatch, Severity: critical, Scope: wholeMesh, Summary: "the members' metadata differs", More: seeStatus, isWitnessed: true,
		recovery: "the members' metadata is equal again"},
	{Code: SecretsStolen, Severity: warning, Scope: wholeMesh, Summary: "stolen secrets may still work", More: seeSecrets},
	{Code: DiskFull, Severity: critical, Scope: node, Summary: "pushes are refused", More: seeStatus,
		recovery: "pushes are accepted again"},
	{Code: DiskUnwritable, Severity: critical, Scope: node, Summary: "the node has no permission to write blobs", More: seeStatus,
		recovery: "the node can write blobs again"},
	{Code: DiskLow, Severity: warning, Scope: node, Summary: "disk space is low", More: seeStatus,
		recovery: "disk space is no longer low"},
	{Code: DiskFailing, Severity: warning, Scope: node, Summary: "a disk corrupts blobs", More: seeStatus,
		recovery: "the disk shows no more damage"},
	{Code: Overloaded, Severity: warning, Scope: node, Summary: "some clients have too many requests in progress", More: seeStatus,
		recovery: "all requests are admitted again"},
	{Code: CertificateExpiry, Severity: warning, Scope: node, Summary: "the certificate of the public port must be renewed", More: seeStatus,
		recovery: "the certificate of the public port was renewed"},
	{Code: CertificateDefect, Severity: info, Scope: node, Summary: "clients may refuse the certificate", More: seeStatus},
	{Code: Isolated, Severity: critical, Scope: node, Summary: "no other member answers", More: seeStatus,
		recovery: "other members answer again"},
	{Code: MetadataUnwritable, Severity: critical, Scope: node, Summary: "the metadata cannot be written", More: seeStatus,
		recovery: "the problem of the metadata has ended"},
	{Code: ApplyFailing, Severity: warning, Scope: node, Summary: "the configuration file is not applied", More: seeStatus,
		recovery: "the configuration file is in order again"},
	{Code: UpstreamAccount, Severity: warning, Scope: node, Summary: "an upstream rejects the mesh's credentials", More: seeStatus,
		recovery: "the upstreams accept the mesh's accounts again"},
	{Code: UpstreamDown, Severity: warning, Scope: wholeMesh, Summary: "an upstream cannot be reached", More: seeUpstreams, isWitnessed: true,
		recovery: "the upstreams answer again"},
	{Code: Unclassified, Severity: warning, Scope: node, Summary: "a member with another version reports a problem", More: seeNodes},
	{Code: MemberDuplicate, Severity: critical, Scope: wholeMesh, Summary: "two nodes run with the same identity", More: seeNodes, isWitnessed: true},
	{Code: StrayNode, Severity: warning, Scope: wholeMesh, Summary: "a node from a clone of the mesh is refused", More: seeStatus, isWitnessed: true},
	{Code: MembersDown, Severity: warning, Scope: wholeMesh, Summary: "members are down", More: seeNodes},
	{Code: NoQuorum, Severity: critical, Scope: wholeMesh, Summary: "the quorum is lost", More: seeNodes},
	{Code: UpgradeUnfinished, Severity: critical, Scope: wholeMesh, More: seeNodes,
		Summary: "not all members have been upgraded"},
	{Code: MemberSlow, Severity: warning, Scope: wholeMesh, Summary: "a member is slow", More: seeStatus, isWitnessed: true,
		recovery: "no member is slow any more"},
	{Code: MemberSilent, Severity: critical, Scope: wholeMesh, Summary: "a member is up, but does not answer", More: seeNodes},
	{Code: MeshOfTwo, Severity: info, Scope: wholeMesh, Summary: "a mesh of two nodes has one voter"},
	{Code: BlobsLost, Severity: critical, Scope: wholeMesh, Summary: "blobs are lost", More: seeBroken},
	{Code: BucketFailing, Severity: critical, Scope: wholeMesh, Summary: "the S3 bucket is failing", More: seeBucket},
	{Code: BlobsUnavailable, Severity: critical, Scope: wholeMesh, Summary: "blobs have no live copy", More: seeBroken},
	{Code: ImagesBroken, Severity: critical, Scope: wholeMesh, Summary: "parts of tagged images were deleted", More: seeBroken},
	{Code: BucketSaves, Severity: warning, Scope: wholeMesh, Summary: "the saves into the bucket need attention", More: seeBucket},
	{Code: BlobsUncounted, Severity: info, Scope: wholeMesh, Summary: "it is unknown which blobs are in one zone only"},
	{Code: BlobsShort, Severity: info, Scope: wholeMesh, Summary: "blobs are under-replicated"},
	{Code: PinBlobsMissing, Severity: info, Scope: wholeMesh, Summary: "pinned blobs are not yet replicated to their zone", More: seePins},
	{Code: BlobsInOneZone, Severity: info, Scope: wholeMesh, Summary: "blobs have all copies in one zone"},
	{Code: BlobsInOneDomain, Severity: info, Scope: wholeMesh, Summary: "blobs have all copies in one failure domain"},
	{Code: RepairBlocked, Severity: warning, Scope: wholeMesh, Summary: "the blobs of members that are down are not being re-replicated", More: seeNodes},
	{Code: DrainWaiting, Severity: info, Scope: node, Summary: "a drain waits for other members"},
	{Code: SurvivalGoal, Severity: warning, Scope: wholeMesh, Summary: "the mesh would not survive the loss of a zone", More: seeStatus},
	{Code: Placement, Severity: info, Scope: wholeMesh, Summary: "the main zone or the failure domains need attention", More: seeStatus},
	{Code: Pins, Severity: warning, Scope: wholeMesh, Summary: "a pin needs attention", More: seePins},
	{Code: PinMembersDown, Severity: info, Scope: wholeMesh, Summary: "members are down in a zone that has pins", More: seePins},
	{Code: BlockedRunning, Severity: critical, Scope: wholeMesh, Summary: "a blocked image still runs", More: seeBlocks},
	{Code: RunningImages, Severity: warning, Scope: wholeMesh, Summary: "some images that Kubernetes runs are not stored in the mesh", More: seeMachines},
	{Code: MachinesBypass, Severity: warning, Scope: wholeMesh, Summary: "some Kubernetes nodes bypass the mesh", More: seeMachines},
	{Code: MachinesUnknown, Severity: info, Scope: wholeMesh, Summary: "it is unknown whether some Kubernetes nodes pull through the mesh", More: seeMachines},
	{Code: ScanResult, Severity: warning, Scope: wholeMesh, Summary: "the scan result is old or unusable, or most scans have failed", More: web.More{Command: "flotilla vulnerabilities"}},
	{Code: ScanAccess, Severity: warning, Scope: wholeMesh, Summary: "accounts other than the scanner may pull the scan result", More: seeAccess},
	{Code: Quotas, Severity: warning, Scope: wholeMesh, Summary: "a quota needs attention", More: web.More{Page: "/space", Name: "Space", Command: "flotilla quota list"}},
	{Code: VoterPlacement, Severity: info, Scope: wholeMesh, Summary: "the mesh would tolerate more failures with other voters", More: seeStatus},
	{Code: ZoneSpelling, Severity: warning, Scope: wholeMesh, Summary: "names of zones differ only in case", More: seeNodes},
	{Code: SettingsUnsafe, Severity: warning, Scope: wholeMesh, More: seeStatus,
		Summary: "a stored setting gives other access than it seems to"},
	{Code: IssuerKeys, Severity: warning, Scope: wholeMesh, Summary: "the keys of a trusted issuer cannot be fetched", More: seeStatus},
	{Code: NodeSSO, Severity: warning, Scope: node, Summary: "single sign-on needs attention", More: seeStatus},
	{Code: SSO, Severity: warning, Scope: wholeMesh, Summary: "single sign-on needs attention", More: seeStatus},
	{Code: MeshOpen, Severity: warning, Scope: wholeMesh, Summary: "every client can push and delete", More: seeAccess},
	{Code: NodeAccounts, Severity: warning, Scope: node, Summary: "some accounts need attention", More: seeAccess},
	{Code: Accounts, Severity: warning, Scope: wholeMesh, Summary: "some accounts need attention", More: seeAccess},
	{Code: BlockedNames, Severity: warning, Scope: wholeMesh, Summary: "a member may still accept the login of a blocked or removed account", More: seeAccess},
	{Code: NodeTokenServer, Severity: warning, Scope: node, Summary: "the token server needs attention", More: seeStatus},
	{Code: TokenServer, Severity: warning, Scope: wholeMesh, Summary: "the token server needs attention", More: seeStatus},
	{Code: UpstreamSecret, Severity: warning, Scope: node, Summary: "an upstream needs attention", More: seeUpstreams},
	{Code: Upstreams, Severity: warning, Scope: wholeMesh, Summary: "an upstream needs attention", More: seeUpstreams},
	{Code: Syncs, Severity: warning, Scope: wholeMesh, Summary: "a sync is behind", More: web.More{Page: "/upstreams", Name: "Upstreams", Command: "flotilla sync status"}},
	{Code: SiteWithoutImage, Severity: warning, Scope: wholeMesh, Summary: "a site cannot pull a pinned tag"},
	{Code: Edge, Severity: warning, Scope: wholeMesh, Summary: "this site is not syncing with its centre", More: web.More{Command: "flotilla edge status"}},
	{Code: Sites, Severity: warning, Scope: wholeMesh, Summary: "sites of this centre need attention", More: web.More{Page: "/sites", Name: "Sites", Command: "flotilla edge list"}},
	{Code: SitesOutdated, Severity: info, Scope: wholeMesh, Summary: "sites run an outdated version",
		More: web.More{Page: "/sites", Name: "Sites", Command: "flotilla edge list"}},
	{Code: SiteRunningImages, Severity: warning, Scope: wholeMesh, Summary: "sites run images that they do not store", More: web.More{Page: "/sites", Name: "Sites", Command: "flotilla edge list"}},
	{Code: Retention, Severity: warning, Scope: wholeMesh, Summary: "the retention rules need attention", More: web.More{Page: "/retention", Name: "Retention", Command: "flotilla retention status"}},
	{Code: Webhooks, Severity: warning, Scope: wholeMesh, Summary: "a webhook needs attention", More: web.More{Page: "/webhooks", Name: "Webhooks", Command: "flotilla webhook status"}},
	{Code: Signing, Severity: warning, Scope: wholeMesh, Summary: "required signatures are not enforced as intended", More: web.More{Command: "flotilla verify"}},
	{Code: Blocks, Severity: warning, Scope: wholeMesh, Summary: "a blocked image may be served", More: seeBlocks},
	{Code: BlockedTags, Severity: info, Scope: wholeMesh, Summary: "tags that are pinned for sites are blocked", More: seeBlocks},
	{Code: ApplyDiffers, Severity: info, Scope: node, Summary: "the mesh's configuration differs from the file of --apply", More: seeStatus},
	{Code: BundleKey, Severity: warning, Scope: node, Summary: "bundles cannot be signed", More: seeStatus},
	{Code: SealedValues, Severity: warning, Scope: node, Summary: "stored keys or passwords depend on another secret", More: seeSecrets},
	{Code: SecretRotation, Severity: warning, Scope: wholeMesh, Summary: "a rotation of the mesh's secret is not finished", More: seeSecrets},
	{Code: TLSReload, Severity: warning, Scope: node, Summary: "new TLS files cannot be loaded", More: seeStatus},
	{Code: LogStalled, Severity: warning, Scope: node, Summary: "the node's log output is blocked", More: seeStatus},
	{Code: SettingUnknown, Severity: warning, Scope: node, Summary: "a setting of the node has an unknown name", More: seeStatus},
	{Code: AuditLog, Severity: warning, Scope: node, Summary: "the audit log cannot be written or reopened", More: seeStatus},
	{Code: ClockSkew, Severity: warning, Scope: wholeMesh, Summary: "a clock is wrong", More: seeNodes},
	{Code: LevelHeld, Severity: info, Scope: wholeMesh, Summary: "--feature-level keeps the upgrade from finishing", More: seeNodes},
}

// rank returns the position of c in Kinds. A code of a later release ranks as Unclassified.
func (c Code) rank() int {
	if i := slices.IndexFunc(Kinds, func(k Kind) bool { return k.Code == c }); i >= 0 {
		return i
	}
	return Unclassified.rank()
}

func (c Code) kind() Kind { return Kinds[c.rank()] }

// isLocal reports whether other nodes learn of the condition only from the node that notices it.
func (k Kind) isLocal() bool { return k.Scope == node || k.isWitnessed }
