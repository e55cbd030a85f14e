package health

import (
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const bucketRemedy = "remove the cause that flotilla bucket status gives; the nodes then use the bucket again by themselves"

// Remedy says what an operator should do about warnings of this kind. Every row of Kinds has one.
func (k Kind) Remedy() string {
	switch k.Code {
	case PullsFailing, PushesFailing:
		return "act on the other warnings first; if there are none, read the errors in that node's log; the warning ends when requests succeed again"
	case DiskUnwritable:
		return "make the node's user the owner of the data directory and of new files in it; on a network share, set the mount option uid"
	case LinkBroken, Isolated:
		return "open the peer and gossip ports, by default 5001/tcp and 5002/tcp and udp, between all members in both directions; " +
			"if they are open and a VPN drops large packets, lower the MTU of the machines, or clamp the TCP MSS at its gateway"
	case MetadataResync, BlobsUncounted, BlobsShort, BlobsInOneZone, BlobsInOneDomain:
		return "wait, as this usually resolves automatically; if it persists, look for members that are down or full with flotilla status"
	case RecoveryLoss:
		return "repeat the pushes, deletions, blocks and changes of accounts of the period that the warning names"
	case RemovedNodes:
		return "start them with the mesh's secret, so that they rejoin; if one will never run again, say so with flotilla remove"
	case MetadataWaiting:
		return "start the other voters, or repair the link to them; if most are damaged or gone, follow docs/guides/operate/failover.md"
	case MetadataOutdated, LeaderRefused:
		return "decide whether to keep the old or the newer metadata, as \"Choosing a history\" in docs/guides/operate/failover.md describes"
	case MetadataRepaired:
		return "check the node's disk, and replace it if this recurs"
	case AddressTaken:
		return "stop the node at that address, and start it with the member's data directory"
	case DiskFull:
		return "add disk space or nodes, or delete images; flotilla space shows what uses the space; if the disk is read-only or completes no writes, repair it"
	case DiskLow:
		return "add disk space or nodes, or delete images; flotilla space shows what uses the space"
	case DiskFailing:
		return "stop the node and check its file system, disk and memory; to replace the disk, first remove the node with flotilla drain, or back up a lone node"
	case DrainWaiting:
		return "wait while members copy; start or remove those that do not answer, and add disk space or nodes for those without room; " +
			"flotilla drain --cancel NODE ends the drain"
	case Overloaded:
		return "give the node more memory, or spread the clients over more nodes"
	case CertificateExpiry:
		return "replace the files of --tls-cert and --tls-key; the node needs no restart"
	case CertificateDefect:
		return "issue a new certificate for --tls-cert, unless only a proxy that does not verify it connects to the node"
	case NoQuorum:
		return "start or reconnect the voters that are down; if a whole zone is lost, make sure that it is switched off, " +
			"then run flotilla failover --to ZONE; if other voters are lost permanently, fail over as flotilla recover --help describes"
	case SettingUnknown:
		return "correct or remove the name in the node's file or environment, and restart the node"
	case TLSReload:
		return "correct the file that the node's log names; the node needs no restart"
	case SecretsStolen:
		return "replace each item that flotilla secret status lists, beginning with the mesh's secret; see SECURITY.md"
	case SecretRotation:
		return "finish the steps under \"Changing the secret\" in SECURITY.md on every member"
	case SealedValues:
		return "keep or put the old secret in the second line of the secret file, and restart the node; flotilla secret status names the values"
	case MetadataUnwritable:
		return "check the node's disk, and free some space or replace it"
	case ApplyFailing, ApplyDiffers:
		return "check the file of --apply with flotilla apply --dry-run -f FILE, and correct it"
	case UpstreamDown:
		return "check the route, the proxy and DNS from that node to the upstream; the warning ends once it answers"
	case UpstreamAccount, UpstreamSecret:
		return "enter the credentials again with flotilla upstream set HOST --password-stdin"
	case Unclassified:
		return "read the log of that member"
	case StrayNode:
		return "stop the node that the warning names, and see \"A stray node\" in docs/guides/operate/failover.md before you empty its data directory"
	case MemberDuplicate:
		return "stop the node that runs on a copy of the other's data directory, and empty that copy before the node starts again"
	case MembersDown, PinMembersDown, RepairBlocked:
		return "start the members, or remove those that will not return with flotilla remove"
	case MemberSlow:
		return "repair its disk or link, or remove it from the mesh permanently with flotilla drain"
	case MemberSilent:
		return "check its CPU limit, memory, open files and link, and read its log; keep clients away from it until it answers"
	case MeshOfTwo:
		return "add a third node"
	case BucketFailing:
		return bucketRemedy
	case BucketSaves:
		return "remove the cause that flotilla bucket status gives, and keep flotilla bucket save --watch running"
	case BlobsUnavailable:
		return "start the members that are down; flotilla broken lists the images that need them"
	case BlobsLost:
		return "push the images that flotilla broken lists again; to accept the loss, roll their tags back with flotilla broken --rollback, " +
			"delete them with flotilla rm REPO@DIGEST, and run flotilla gc --deleted"
	case ImagesBroken:
		return "push the images that flotilla broken lists again, or roll their tags back with flotilla broken --rollback"
	case RunningImages:
		return "follow the cause that flotilla machines gives for each image; a new one needs some minutes to arrive"
	case MachinesBypass, MachinesUnknown:
		return "follow the causes in flotilla machines, and read the logs of the agents on those Kubernetes nodes"
	case ScanResult:
		return "update the scanner's database, and run flotilla scan as the robot for scanning; its output says why scans fail"
	case ScanAccess:
		return "deny other accounts the repository of the scan result with a rule in flotilla apply, and narrow the rights of sites with flotilla edge set --allow"
	case PinBlobsMissing:
		return "see which blobs are missing with flotilla pin status"
	case Pins:
		return "push what flotilla pin status says is missing, or remove the pin with flotilla pin remove"
	case SurvivalGoal:
		return "start the nodes that are down, or add a zone or a witness; to give up the goal for a zone that is down, " +
			"run flotilla settings set survive node, unless that zone has taken over"
	case Placement:
		return "start or add nodes in the zone or failure domain that lacks them, or correct --failure-domain or the setting main-zone"
	case VoterPlacement:
		return "remove --voter=false from more members, or add nodes that store blobs; the mesh then chooses better voters automatically"
	case Quotas:
		return "delete images or raise the quota with flotilla quota set, or correct its patterns; flotilla quota list shows the usage"
	case MetadataMismatch:
		return "test the memory and the disk of a node that differs; without a majority, start the members that are down, " +
			"or compare the nodes' tags and replace the wrong node"
	case ZoneSpelling:
		return "give the nodes of one zone the same --zone"
	case SettingsUnsafe:
		return "correct the entry as the message says, with flotilla get --all and flotilla apply, " +
			"or with flotilla team rules set; until then it keeps its meaning"
	case IssuerKeys:
		return "let the nodes reach the issuer, or put its keys into the section trust of the configuration document"
	case NodeSSO:
		return "let the node reach the identity provider, and check the section login; if the provider has changed its subjects, run flotilla user release"
	case SSO:
		return "correct the section login of the configuration document, or make room for new accounts with flotilla user remove"
	case MeshOpen:
		return "run flotilla user add NAME --admin, or flotilla settings set open false; " +
			"if the mesh should be open, say so with flotilla settings set open true"
	case NodeAccounts:
		return "correct what the message names: the node's --htpasswd file, the keys in the section trust, or a node that needs an upgrade"
	case Accounts:
		return "renew expiring robots with flotilla robot rotate, and correct rules and teams with flotilla get and flotilla apply"
	case NodeTokenServer:
		return "upgrade the node, or apply the section tokenServer again"
	case TokenServer:
		return "apply the section tokenServer with the token server's new certificate"
	case Upstreams:
		return "correct the upstream with flotilla upstream set, or the access policy for its images; flotilla upstream list says what is wrong"
	case Syncs:
		return "remove the cause that flotilla sync status gives, then repeat the run with flotilla sync run"
	case Edge:
		return "remove the cause that flotilla edge status gives; meanwhile the site serves the images that it has"
	case SiteWithoutImage:
		return "at the centre, set the tag to a good image with flotilla tag, remove its block with flotilla block remove, " +
			"or allow its repository with flotilla edge set --allow; at a site, flotilla edge status gives the cause"
	case Sites:
		return "find the sites with flotilla edge list, and remove the cause that flotilla edge show gives for each"
	case Retention:
		return "check flotilla retention status, then correct the rules or allow the deletion with flotilla retention confirm"
	case Webhooks:
		return "repair the receiver or correct the webhook, as flotilla webhook status says, then check it with flotilla webhook test"
	case Signing:
		return "keep mirrored repositories out of the section require; flotilla verify finds tags that lack a signature"
	case Blocks:
		return "reconnect or upgrade the members and sites that flotilla block list names, and add missing blocks with flotilla block add"
	case BlockedRunning:
		return "deploy a good image at the places that flotilla block list names, and delete the pods, Jobs and CronJobs that still have the blocked one"
	case SitesOutdated:
		return "upgrade the sites, whose versions flotilla edge list shows; they still get their images, but may ignore pauses and blocks"
	case SiteRunningImages:
		return "find the sites with flotilla edge list, and follow the cause that flotilla edge show gives for each image; usually it needs a pin for the site"
	case BlockedTags:
		return "move these tags to a fixed image, or remove the block with flotilla block remove; a version that nobody needs can stay blocked"
	case BundleKey:
		return "put the old secret in the second line of the secret file and restart the node, or run flotilla bundle key --replace"
	case LogStalled:
		return "check the program that reads the node's standard error, such as journald or the container runtime"
	case AuditLog:
		return "make the file of --audit-log writable or free some space, then send the node SIGHUP"
	case BlockedNames:
		return "start or reconnect these members, and keep clients away from them until then"
	case ClockSkew:
		return "synchronise the clocks of all nodes with NTP"
	case UpgradeUnfinished:
		return "start the named members with this version, or remove those that are gone with flotilla remove NODE"
	case LevelHeld:
		return "to finish the upgrade, restart each node without --feature-level"
	}
	return ""
}

// WithRemedy returns w with the remedy of its kind, for a mesh with the status s. Members do not report
// remedies to each other.
func (w Warning) WithRemedy(s admin.Status) Warning {
	w.Remedy = Code(w.Code).kind().Remedy()
	switch Code(w.Code) {
	case NoQuorum, MembersDown, PinMembersDown, RepairBlocked, SurvivalGoal: // the usual commands for these need a quorum
		if outage, _ := s.FindOutage(); outage.IsQuorumLost {
			w.Remedy = outage.DescribeNextStep()
		}
	case BlobsUnavailable, BlobsShort, BlobsInOneZone:
		if IsBucketSoleCause(s) {
			w.Remedy = bucketRemedy
		}
	case BlobsLost:
		if s.Bucket != nil { // an object may have been missing only for a time
			w.Remedy = "run flotilla bucket save; if the blobs stay lost, " + w.Remedy
		}
	case DiskFull, DiskLow, DrainWaiting:
		if s.Bucket.IsFailing() && len(s.Bucket.Zones) > 0 { // no saved blob leaves a disk meanwhile
			w.Remedy = bucketRemedy
		}
	}
	return w
}

// IsBucketSoleCause reports whether the bucket explains the missing copies, because all members are up. The count of
// unavailable blobs may begin a moment before the fault, and outlast it.
func IsBucketSoleCause(s admin.Status) bool {
	if s.Bucket == nil || slices.ContainsFunc(s.Members, func(m admin.MemberStatus) bool { return m.State != "up" }) {
		return false
	}
	return s.Bucket.IsFailing() || s.Copies.Unavailable > 0
}
