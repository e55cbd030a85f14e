package openapi

import (
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// group is a set of operations with one OpenAPI tag.
type group struct {
	tag, description string
	operations       []operation
}

func listGroups() []group {
	return []group{
		{"mesh", "Status, members and settings of the mesh.", listMeshOperations()},
		{"images", "Repositories, tags and images.", listImageOperations()},
		{"placement", "Which nodes hold an image, and pins.", listPlacementOperations()},
		{"storage", "Space, its limits, and garbage collection.", listStorageOperations()},
		{"access", "Accounts, teams, and the configuration document.", listAccessOperations()},
		{"mirror", "Upstreams and syncs.", listMirrorOperations()},
		{"sites", "The sites that follow this mesh.", listSiteOperations()},
		{"edge", "What a site asks of its centre, and its own status.", listEdgeOperations()},
		{"backup", "Backup and restore.", listBackupOperations()},
		{"bundles", "Images for meshes without a link.", listBundleOperations()},
		{"webhooks", "Requests for changes of tags.", listWebhookOperations()},
	}
}

type (
	params      = []parameter
	emptyObject = struct{}
)

func repoParam() parameter { return textParam("repo", "The name of the repository.").asRequired() }
func refParam() parameter  { return textParam("ref", "A tag or a digest.").asRequired() }

func recheckParam() parameter {
	return switchParam("recheck", "First check a mirrored tag at its upstream.")
}

func repoPatternParam() parameter {
	return textParam("repo", "A repository pattern, such as team/**. The default is all.")
}

func pageSizeParam() parameter {
	return numberParam("n", "The most entries to return. The node has a limit of its own.")
}

func lastParam(entry string) parameter {
	return textParam("last", "The last "+entry+" of the previous page, if that had more set.")
}

func afterParam() parameter { return textParam("after", "The field next of the previous page.") }

func tarBody(description string) rawBody {
	return rawBody{mediaTypes: []string{"application/x-tar"}, description: description}
}

func listMeshOperations() []operation {
	return []operation{
		{"GET /status", "getStatus", forAccounts, "Get the members, health and traffic of the mesh", nil, nil, 200, admin.Status{}},
		{"DELETE /members/{member}", "removeMember", forAdmins, "Remove a dead node", nil, nil, 202, emptyObject{}},
		{"PUT /members/{member}/drain", "drainMember", forAdmins, "Start to move a node's blobs, and then remove it permanently",
			nil, nil, 202, admin.Drain{}},
		{"DELETE /members/{member}/drain", "cancelDrain", forAdmins, "Cancel a drain", nil, nil, 202, emptyObject{}},
		{"GET /failover", "getFailover", forOperators, "Preview a failover from a lost zone, or get its progress", params{
			textParam("zone", "The zone that takes over.").asRequired(), listParam("without", "Lost nodes of zones that survive."),
		}, nil, 200, admin.Failover{}},
		{"POST /failover", "startFailover", forOperators, "Start a previewed failover", nil, admin.FailoverRequest{}, 202, admin.Failover{}},
		{"PUT /settings/copies", "setCopies", forAdmins, "Set how many copies the mesh keeps of each blob",
			params{numberParam("value", "The number of copies.").asRequired()}, nil, 202, emptyObject{}},
		{"PUT /settings/survive", "setSurvivalGoal", forAdmins, "Set the loss that a confirmed push must survive",
			params{textParam("value", "The loss.").withValues(admin.SurviveNode, admin.SurviveZone).asRequired()}, nil, 202, emptyObject{}},
		{"PUT /settings/main-zone", "setMainZone", forAdmins, "Set the zone that should lead",
			params{textParam("value", "The name of the zone.").asRequired()}, nil, 202, emptyObject{}},
		{"DELETE /settings/main-zone", "clearMainZone", forAdmins, "Let any zone lead", nil, nil, 202, emptyObject{}},
		{"POST /scrub", "startScrub", forAdmins, "Start a check of this node's blobs for damage", nil, nil, 202, emptyObject{}},
		{"GET /statehash", "getStateHash", forAuditors, "Get a hash of this node's metadata", nil, nil, 200, admin.StateHash{}},
		{"POST /diagnostics", "collectDiagnostics", forAdmins, "Download status, settings, metrics, logs and profiles of all nodes",
			params{textParam("cpu", "How long each node profiles its CPU, such as 5s; at most 1m. The default is no CPU profile.")}, nil, 200, tarBody("The archive, which holds no secrets.")},
	}
}

func listImageOperations() []operation {
	return []operation{
		{"GET /images", "listRepositories", forListersOfAny, "List repositories, each with its newest tag",
			params{repoPatternParam(), pageSizeParam(), lastParam("repository")}, nil, 200, admin.ImageList{}},
		{"GET /scan-targets", "listScanTargets", forAccounts, "List the images to scan; only for the robot for scanning, and auditors",
			params{listParam("repo", "Patterns of repositories to scan beside the images in use.")}, nil, 200, admin.ScanTargets{}},
		{"GET /vulnerabilities", "searchVulnerabilities", forAccounts, "List the images that have a vulnerability, and their places", params{
			textParam("search", "An ID, an alias, a part of a package's name, or PACKAGE@VERSION. Without it, all images are listed."),
			switchParam("all-places", "Name every place, and not only five of each kind."), afterParam(),
		}, nil, 200, admin.Vulnerabilities{}},
		{"GET /history", "listHistory", forListersOfAny, "List changes of tags, newest first", params{
			repoPatternParam(), textParam("tag", "Only changes of this tag."), pageSizeParam(),
			numberParam("before", "The last number of the previous page, if that had more set."),
		}, nil, 200, admin.HistoryList{}},
		{"GET /tags", "listTags", forListers, "List the tags of a repository, or those of one image", params{
			repoParam(), textParam("ref", "A tag, a digest or its start. The response is then an ImageOutline."), pageSizeParam(), lastParam("tag"),
			textParam("sort", "With pushed, the newest tags come first, and the response has counts. The default is byte order."),
			switchParam("all", "With sort=pushed, also list the tags of signatures and attestations."),
			textParam("set", "With sort=pushed and last, the time of that tag in nanoseconds since 1970."),
		}, nil, 200, anyOf{admin.TagList{}, admin.ImageOutline{}}},
		{"PUT /tags", "setTags", forPushers, "Set tags to an image of the repository",
			params{repoParam(), refParam(), listParam("tag", "The tags to set.").asRequired()}, nil, 200, admin.Tagged{}},
		{"DELETE /tags", "deleteReference", forDeleters, "Remove a tag, or by its digest an image with all its tags", params{repoParam(), refParam()}, nil, 202, nil},
		{"POST /tags/batch", "setTagBatch", forRightsByBody, "Set several tags, all or none; needs push", nil, admin.TagBatch{}, 200, admin.TagBatch{}},
		{"GET /releases", "listReleases", forListersOfAny, "List the releases of a group of tags, or of all pins for sites, newest first", params{
			repoPatternParam(), textParam("tag", "A tag, or a pattern of tags."), textParam("list", "The name of a pin's list, in place of repo and tag."),
			textParam("before", "The field next of the previous page."), pageSizeParam(),
		}, nil, 200, admin.ReleaseList{}},
		{"GET /releases/rollback", "previewRollback", forListersOfAny, "Tell what a rollback, or the undo of a change, would move", params{
			textParam("repo", "A repository pattern, such as pos/**."), textParam("tag", "A tag, or a pattern of tags."),
			textParam("to", "The ID of a release. The default is the previous good one."),
			numberParam("change", "The number of a move in the history, in place of the other parameters."),
		}, nil, 200, admin.RollbackPlan{}},
		{"POST /releases/rollback", "rollBackRelease", forRightsByBody, "Carry out the plan of a preview, all or none; needs list and push",
			nil, admin.RollbackRequest{}, 200, admin.RollbackPlan{}},
		{"POST /tags/promote", "promoteImage", forRightsByBody, "Copy an image with its attachments to another repository; needs pull and push",
			nil, admin.Promotion{}, 200, admin.Promoted{}},
		{"POST /deletions", "deleteMany", forRightsByBody, "Preview a deletion, or carry out the plan of a preview; needs delete and list",
			nil, admin.DeletionRequest{}, 200, admin.Deletion{}},
		{"GET /undelete", "previewUndelete", forListers, "List the deleted tags and images that can be brought back", undeleteParams(), nil, 200, admin.Undeletion{}},
		{"POST /undelete", "undelete", forPushers, "Bring back deleted tags and images; needs list, and for an image delete", undeleteParams(), nil, 200, admin.Undeletion{}},
		{"GET /verify", "verifyAllTags", forAdmins, "Check the tags that need a signature or an attestation", nil, nil, 200, admin.RequirementReport{}},
		{"GET /inspect", "inspectImage", forAuditorsOrPullers, "Describe an image or artifact, with its attachments",
			params{repoParam(), refParam(), textParam("platform", "The entry of an index to describe, such as linux/arm64.")}, nil, 200, admin.ImageDetails{}},
		{"GET /inspect/file", "getImageFile", forPullers, "Download a file of an attachment or artifact", params{
			repoParam(), textParam("ref", "The digest of the manifest.").asRequired(),
			textParam("digest", "The digest of the file, or that of the manifest to get the manifest.").asRequired(),
			switchParam("view", "Send a text file as text/plain."),
		}, nil, 200, rawBody{mediaTypes: []string{"application/octet-stream", "text/plain"}, description: "The file."}},
		{"GET /broken", "listBrokenImages", forAuditors, "List the images that cannot be pulled", params{repoPatternParam(), afterParam()}, nil, 200, admin.BrokenList{}},
		{"POST /broken/rollback", "rollBackTag", forAdmins, "Move a tag from a broken image to a complete one", nil, admin.Rollback{}, 200, admin.Rollback{}},
		{"GET /blocks", "listBlocks", forAdminsUnlessOpen, "List the blocked images, and the sites that have not confirmed them", nil, nil, 200, admin.BlockList{}},
		{"POST /blocks", "addBlock", forAdmins, "Block an image in all repositories and at all sites", nil, admin.NewBlock{}, 200, admin.BlockChange{}},
		{"DELETE /blocks", "removeBlock", forAdmins, "Lift a block", params{textParam("digest", "The digest of the blocked image.").asRequired()}, nil, 200, admin.BlockChange{}},
	}
}

func listPlacementOperations() []operation {
	platform := textParam("platform", "Leave out other platforms than this one, such as linux/arm64.")
	return []operation{
		{"GET /where", "locateImage", forPullers, "Show which nodes hold an image",
			params{repoParam(), refParam(), platform, textParam("zone", "Report the progress of this zone only."), recheckParam()}, nil, 200, admin.Whereabouts{}},
		{"POST /where", "prefetchImage", forAccountsThatPull, "Start to copy the missing parts of an image to a zone",
			params{repoParam(), refParam(), platform, textParam("zone", "The zone that needs the image.").asRequired()}, nil, 202, emptyObject{}},
		{"GET /pins", "listPins", forAdminsUnlessOpen, "List the pins", nil, nil, 200, admin.PinList{}},
		{"POST /pins", "addPin", forAdmins, "Add or change a pin", nil, admin.Pin{}, 201, admin.PinChange{}},
		{"DELETE /pins", "removePin", forAdmins, "Remove a pin", params{
			textParam("zone", "The pin's zone.").asRequired(), textParam("repo", "The pin's repository pattern."), textParam("tag", "The pin's tag pattern or digest."),
			textParam("list", "The name of the pin's list of images, in place of repo and tag."),
		}, nil, 200, admin.PinChange{}},
		{"POST /pins/check", "checkImages", forAdmins, "Fetch the manifests of a list's mirrored images, and name the images that a pin would not get",
			nil, admin.ImageCheck{}, 200, admin.CheckedImages{}},
		{"GET /pins/status", "getPinStatus", forAdminsUnlessOpen, "Show whether the pins are complete", nil, nil, 200, admin.PinsStatus{}},
	}
}

func listStorageOperations() []operation {
	return []operation{
		{"GET /space", "listSpace", forListersOfAny, "List the space and the quotas of repositories",
			params{repoPatternParam(), pageSizeParam(), lastParam("repository")}, nil, 200, admin.SpaceList{}},
		{"GET /space/untagged", "listUntaggedImages", forListers, "List the untagged images of a repository, newest first",
			params{repoParam(), pageSizeParam(), lastParam("digest")}, nil, 200, admin.UntaggedList{}},
		{"GET /quotas", "listQuotas", forAdminsUnlessOpen, "List the quotas with their usage", nil, nil, 200, admin.QuotaList{}},
		{"PUT /quotas", "setQuota", forAdmins, "Add or change a quota", nil, admin.Quota{}, 200, admin.QuotaChange{}},
		{"DELETE /quotas", "removeQuota", forAdmins, "Remove a quota", params{listParam("repo", "All patterns of the quota.").asRequired()}, nil, 200, admin.QuotaChange{}},
		{"GET /retention", "getRetentionStatus", forAdminsUnlessOpen, "Show the retention rules, and what they would remove now", nil, nil, 200, admin.RetentionStatus{}},
		{"POST /retention/confirm", "confirmRetention", forAdmins, "Confirm a mass deletion by the number of its tags",
			nil, admin.RetentionConfirmation{}, 200, admin.RetentionConfirmation{}},
		{"GET /gc", "listGarbage", forAuditors, "List unused data", params{pageSizeParam()}, nil, 200, admin.Garbage{}},
		{"POST /gc", "collectGarbage", forAdmins, "Delete unused data now", params{
			switchParam("deleted", "Also delete the blobs of recently deleted images, and respond with Dropped."),
		}, nil, 202, anyOf{admin.Dropped{}, emptyObject{}}},
		{"PUT /gc/untagged", "setUntaggedRetention", forAdmins, "Set how long images without a tag are kept",
			params{textParam("after", "A duration such as 720h, or 0 for forever.").asRequired()}, nil, 202, emptyObject{}},
	}
}

func listAccessOperations() []operation {
	const document = "The configuration document. flotilla schema prints its JSON Schema."
	return []operation{
		{"DELETE /accounts/{account}/passwords", "revokePasswords", forAdmins, "Revoke the passwords and sessions of a user of single sign-on", nil, nil, 200, admin.Done{}},
		{"POST /blocked-names", "blockName", forAdmins, "Refuse every login with a name",
			params{switchParam("dry-run", "Change nothing.")}, admin.NewBlockedName{}, 200, admin.NameBlocked{}},
		{"DELETE /blocked-names", "unblockName", forAdmins, "Let a blocked name log in again", params{textParam("name", "The blocked name.").asRequired()}, nil, 200, admin.Done{}},
		{"POST /released-names", "releaseNames", forAdmins, "Give accounts of single sign-on to the provider's new subjects", nil, admin.NameRelease{}, 200, admin.NamesReleased{}},
		{"GET /accounts", "listAccounts", forTeamAdmins, "List the accounts", nil, nil, 200, admin.AccountList{}},
		{"POST /accounts", "addAccount", forTeamAdmins, "Add a user or a robot", nil, admin.NewAccount{}, 201, admin.MadeAccount{}},
		{"DELETE /accounts/{account}", "removeAccount", forTeamAdmins, "Remove an account",
			params{switchParam("last", "Allow the removal of the last account, which opens the mesh to everyone.")}, nil, 200, admin.Done{}},
		{"POST /accounts/{account}/secret", "rotateAccountSecret", forTeamAdmins, "Set a new password or secret", nil, admin.NewSecret{}, 200, admin.MadeAccount{}},
		{"POST /accounts/{account}/secrets", "rotateKeepingOldSecret", forTeamAdmins, "Set a robot's new secret, and keep the old one for keepOld", nil, admin.NewSecret{}, 200, admin.MadeAccount{}},
		{"DELETE /accounts/{account}/secrets/old", "endOldSecrets", forTeamAdmins, "End the old secrets of a robot", nil, nil, 200, admin.Done{}},
		{"PUT /accounts/{account}/groups", "setAccountGroups", forAdmins, "Replace the groups of an account", nil, admin.AccountGroups{}, 200, admin.Done{}},
		{"POST /password", "changeOwnPassword", forOwnAccount, "Change the sender's own password", nil, admin.PasswordChange{}, 200, admin.Done{}},
		{"GET /access", "checkAccess", forOwnAccount, "Tell what an account may do to a repository, and which rule decides", params{
			repoParam(), textParam("account", "The default is the sender. Another account needs an administrator of the mesh or of the repository's team, or an auditor."),
		}, nil, 200, admin.AccessCheck{}},
		{"GET /teams", "listTeams", forTeamAdmins, "List the teams with their rules and robots", nil, nil, 200, admin.TeamList{}},
		{"POST /teams", "putTeam", forAdmins, "Add a team, or change its named fields", nil, admin.TeamEntry{}, 200, admin.Applied{}},
		{"DELETE /teams/{team}", "removeTeam", forAdmins, "Remove a team with its rules and robots", nil, nil, 200, admin.Applied{}},
		{"PUT /teams/{team}/rules", "setTeamRules", forTeamAdmins, "Replace the rules of a team",
			params{switchParam("dry-run", "Only show the changes.")}, admin.TeamRules{}, 200, admin.Applied{}},
		{"PUT /accounts/{account}/admin", "promoteAccount", forAdmins, "Make an account an administrator", nil, nil, 200, admin.MadeAccount{}},
		{"DELETE /accounts/{account}/admin", "demoteAccount", forAdmins, "Make an administrator an ordinary account", nil, nil, 200, admin.MadeAccount{}},
		{"POST /tokens/exchange", "exchangeToken", forWorkloads, "Exchange a workload's token for a password that lasts longer", nil, nil, 200, admin.WorkloadPassword{}},
		{"DELETE /tokens", "revokeTokens", forAdmins, "Revoke all issued tokens and sessions", nil, nil, 200, admin.Done{}},
		{"GET /secrets", "getSecretStatus", forAuditors, "List the members, values and sites that depend on an old or stolen secret", nil, nil, 200, admin.SecretStatus{}},
		{"POST /secrets/theft", "declareTheft", forAdmins, "Mark all current secrets as stolen", nil, nil, 200, admin.SecretChange{}},
		{"POST /secrets/accepted", "acceptSecrets", forAdmins, "End the warning about stolen values that will not be replaced", nil, admin.SecretAcceptance{}, 200, admin.SecretChange{}},
		{"GET /audit", "listAuditEntries", forAuditors, "List the changes of the configuration and of accounts, and operations such as backups, newest first", params{
			textParam("account", "Only what this account did."), textParam("operation", "Only this operation, such as addAccount."),
			textParam("text", "Only entries whose details contain this text."),
			textParam("since", "Only entries from this time on, such as 2026-12-18T17:00:00Z, or from this day in UTC, such as 2026-12-18."),
			textParam("until", "Only entries before this time, or up to the end of this day."),
			pageSizeParam(), numberParam("before", "The last number of the previous page, if that had more set."),
		}, nil, 200, admin.AuditList{}},
		{"GET /policy", "getConfiguration", forAuditors, "Get the configuration document; its revision is the ETag",
			params{switchParam("all", "Include all sections, not only the access policy and the upstreams.")},
			nil, 200, rawBody{mediaTypes: []string{"application/yaml"}, description: document}},
		{"PUT /policy", "applyConfiguration", forAdmins, "Apply a configuration document, which has no references such as passwordFrom", params{
			switchParam("dry-run", "Only show the changes."),
			numberParam("accept-missing", "The number of saved blobs that may be missing when the mesh moves or leaves its bucket."),
			numberParam("confirm-deletions", "The number of tags that new retention rules may remove."),
			headerParam("If-Match", "The ETag of the document that was edited. If it is outdated, the response is 412."),
		}, rawBody{mediaTypes: []string{"application/yaml", "application/json"}, description: document}, 200, admin.Applied{}},
	}
}

func listMirrorOperations() []operation {
	host := textParam("host", "The upstream's host, such as docker.io.").asRequired()
	repo := textParam("repo", "The sync's repository or pattern.").asRequired()
	return []operation{
		{"GET /registries", "listRegistries", forAnyone, "List the hosts for which clients use the mesh", nil, nil, 200, admin.RegistryList{}},
		{"GET /machines", "listMachines", forAccounts, "List the machines of Kubernetes clusters, and whether the mesh holds the images that they run", nil, nil, 200, admin.MachineList{}},
		{"POST /machines", "reportMachine", forMachines, "Report what a machine runs", nil, admin.MachineReport{}, 202, emptyObject{}},
		{"GET /upstreams", "listUpstreams", forAdminsUnlessOpen, "List the upstreams with their state", nil, nil, 200, admin.UpstreamList{}},
		{"POST /upstreams", "addUpstream", forAdmins, "Add an upstream, or change its named fields", nil, admin.Upstream{}, 201, admin.UpstreamChange{}},
		{"PATCH /upstreams", "editUpstream", forAdmins, "Change the named fields of an upstream", params{host}, admin.UpstreamEdit{}, 200, admin.Applied{}},
		{"DELETE /upstreams", "removeUpstream", forAdmins, "Remove an upstream", params{host}, nil, 200, admin.UpstreamChange{}},
		{"PUT /upstreams/offline", "setUpstreamOffline", forAdmins, "Set an upstream offline", params{host}, nil, 200, admin.UpstreamChange{}},
		{"DELETE /upstreams/offline", "setUpstreamOnline", forAdmins, "Set an upstream online", params{host}, nil, 200, admin.UpstreamChange{}},
		{"POST /upstreams/admit", "admitImage", forAdmins, "End the wait of an image for its minimum age",
			params{repoParam(), textParam("digest", "The digest of the waiting image.").asRequired()}, nil, 200, admin.ImageAdmission{}},
		{"PUT /upstreams/takeover", "takeOverUpstream", forAdmins, "Take a registry over",
			params{host, switchParam("force", "Do not check that its syncs have copied everything.")}, nil, 200, admin.UpstreamChange{}},
		{"DELETE /upstreams/takeover", "undoTakeOver", forAdmins, "Undo a take-over", params{host}, nil, 200, admin.UpstreamChange{}},
		{"GET /syncs", "listSyncs", forAdminsUnlessOpen, "List the syncs", nil, nil, 200, admin.SyncList{}},
		{"POST /syncs", "addSync", forAdmins, "Add a sync or change its named fields, and start a run", nil, admin.Sync{}, 201, admin.SyncChange{}},
		{"PATCH /syncs", "editSync", forAdmins, "Change the named fields of a sync, and start a run", params{repo}, admin.SyncEdit{}, 200, admin.Applied{}},
		{"DELETE /syncs", "removeSync", forAdmins, "Remove a sync", params{repo}, nil, 200, admin.SyncChange{}},
		{"POST /syncs/run", "runSync", forAdmins, "Start a run now", params{repo}, nil, 202, emptyObject{}},
		{"GET /syncs/status", "getSyncStatus", forAdminsUnlessOpen, "Show the progress of the syncs", nil, nil, 200, admin.SyncsStatus{}},
	}
}

func listSiteOperations() []operation {
	site := textParam("site", "A pattern of site names, such as shop-*.")
	labels := listParam("label", "Labels such as ring=1. A site must have all of them.")
	return []operation{
		{"GET /sites", "listSites", forAuditors, "List sites, and count them by state",
			params{site, labels, listParam("state", "Only sites in one of these states."), pageSizeParam(), afterParam()}, nil, 200, admin.SiteList{}},
		{"POST /sites", "addSite", forAdmins, "Add a site, and get its enrolment token", nil, admin.NewSite{}, 201, admin.EnrolmentToken{}},
		{"PATCH /sites", "editSites", forAdmins, "Change labels, rights or settings of sites", params{site.asRequired(), labels}, admin.SiteEdit{}, 200, admin.SitesChanged{}},
		{"GET /sites/{site}", "getSite", forAuditors, "Get a site with its pins, list and last report", nil, nil, 200, admin.SiteDetails{}},
		{"DELETE /sites/{site}", "removeSite", forAdmins, "Remove a site", nil, nil, 200, admin.SitesChanged{}},
		{"POST /site-losses", "previewSiteLosses", forAdmins, "Tell which sites would lose which tags by a change", nil, admin.SiteProposal{}, 200, admin.SiteLosses{}},
		{"POST /site-inventory", "recordSiteInventory", forAdmins, "Record an inventory, without its blobs, as a site's report", params{textParam("site", "The name of the site.").asRequired()}, admin.Inventory{}, 200, admin.SitesChanged{}},
		{"POST /site-pause", "pauseSites", forAdmins, "Let sites copy their lists, but keep their tags as they are", params{
			site.asRequired(), labels,
			switchParam("hold-new-tags", "On by default. With false, the sites list new tags, and version ranges select them."),
		}, nil, 200, admin.SitesChanged{}},
		{"GET /site-resume", "previewResume", forAuditors, "Tell which tags a resume would switch", params{site, labels}, nil, 200, admin.ResumePreview{}},
		{"POST /site-resume", "resumeSites", forAdmins, "Release the current lists of sites from a hold or a pause", params{site.asRequired(), labels}, nil, 200, admin.SitesChanged{}},
		{"GET /site-where", "locateImageAtSites", forAuditorsOrPushers, "Count the sites that serve an image", params{repoParam(), refParam(), site, labels, recheckParam()}, nil, 200, admin.ImageAtSites{}},
		{"GET /site-forecast", "forecastCost", forAuditorsOrPushers, "Estimate how much sites will download for images",
			params{
				listParam("image", "REPO:TAG or REPO@DIGEST. Name all images of a release.").asRequired(), site, labels,
				listParam("platform", "Platforms such as linux/arm64, in place of those of the sites' pins."),
			}, nil, 200, admin.Forecast{}},
		{"GET /site-usage", "sumSiteUsage", forAuditors, "Add up the traffic of sites in a month", params{
			site, labels, textParam("month", "A month such as 2027-03. The default is the current one."), afterParam(),
		}, nil, 200, admin.UsageReport{}},
		{"GET /site-log", "getSiteLog", forAuditors, "Get the logbook of a site",
			params{textParam("site", "The name of the site.").asRequired()}, nil, 200, admin.SiteLog{}},
		{"GET /site-history", "locateImageAtTime", forAuditors, "Tell which sites served and ran an image at one time", params{
			repoParam(), refParam(), textParam("at", "A time as in RFC 3339.").asRequired(), site, labels, afterParam(),
		}, nil, 200, admin.ImageAtTime{}},
		{"GET /site-tokens", "listSiteTokens", forAuditors, "List the reusable enrolment tokens", nil, nil, 200, admin.SiteTokenList{}},
		{"POST /site-tokens", "addSiteToken", forAdmins, "Add a reusable enrolment token", nil, admin.NewSiteToken{}, 201, admin.EnrolmentToken{}},
		{"DELETE /site-tokens/{token}", "removeSiteToken", forAdmins, "Remove a reusable enrolment token", nil, nil, 200, admin.SitesChanged{}},
		{"GET /site-trust", "getSiteTrust", forAuditors, "Show the centre's names, URL, authorities and keys, and which sites have confirmed them", params{site, labels}, nil, 200, admin.SiteTrust{}},
		{"PATCH /site-trust", "editSiteTrust", forAdmins, "Give all sites other names, another URL or other authorities for the centre", nil, admin.SiteTrustEdit{}, 200, admin.SitesChanged{}},
		{"GET /site-pins", "listSitePins", forAuditors, "List the pins for sites", nil, nil, 200, admin.SitePinList{}},
		{"POST /site-pins", "addSitePin", forAdmins, "Add or change a pin for sites",
			params{switchParam("allow-incomplete", "Accept a list that replaces images with absent ones.")}, admin.SitePin{}, 201, admin.PinChange{}},
		{"DELETE /site-pins", "removeSitePin", forAdmins, "Remove a pin for sites", params{
			site.asRequired(), labels, textParam("repo", "The pin's repository pattern."), textParam("tag", "The pin's tag pattern or digest."),
			textParam("list", "The name of the pin's list of images, in place of repo and tag."),
		}, nil, 200, admin.PinChange{}},
	}
}

func listEdgeOperations() []operation {
	return []operation{
		{"POST /edge/enrol", "enrolSite", forEnrolmentTokens, "Register the hash of a site's secret", nil, sitelist.EnrolRequest{}, 200, sitelist.EnrolResponse{}},
		{"GET /edge/list", "pollSiteList", forSites, "Wait for a change of the site's list", params{
			textParam(sitelist.HaveParameter, "The hash of the newest list that the site has."),
			textParam(sitelist.DirectivesParameter, "The hash of the directives that the site has."),
			textParam(sitelist.LinkRulesParameter, "The hash of the waits and the monthly budget that the site has."),
			textParam(sitelist.WaitParameter, "How long to wait, such as 50s."),
		}, nil, 200, orNoContent{sitelist.List{}}},
		{"POST /edge/manifests", "getSiteManifests", forSites, "Get many manifests in one response", nil,
			sitelist.ManifestsRequest{}, 200, sitelist.ManifestsResponse{}},
		{"PUT /edge/report", "putSiteReport", forSites, "Report the site's state; a 200 asks for use.images", nil, sitelist.Report{}, 204, nil},
		{"PUT /edge/logbook", "putSiteLogbook", forSites, "Send the entries of the logbook that the centre has asked for", nil,
			sitelist.LogbookUpload{}, 204, nil},
		{"GET /edge/status", "getEdgeStatus", forAdminsUnlessOpen, "Show how this mesh follows its centre; 404 if it is no site",
			params{textParam("repo", "A repository about which the site asks its centre whether it may pull from it.")}, nil, 200, admin.EdgeStatus{}},
		{"GET /edge/link", "getEdgeLink", forAdminsUnlessOpen, "Show whether this site's link counts as unmetered", nil, nil, 200, admin.EdgeLink{}},
		{"PUT /edge/link", "setEdgeLink", forAdmins, "Tell this site that its link is metered, or unmetered for some time", nil,
			admin.EdgeLinkChange{}, 200, admin.EdgeLink{}},
	}
}

func listBackupOperations() []operation {
	blob := textParam("digest", "The digest of the blob.").asRequired()
	omitted := rawBody{mediaTypes: []string{"text/plain"}, description: "With best-effort: the blobs to omit, as sorted lines DIGEST SIZE.", isOptional: true}
	manifest := rawBody{mediaTypes: []string{oci.TypeImage, oci.TypeIndex, "*/*"}, description: "The manifest, with its own media type."}
	return []operation{
		{"POST /backup", "createBackup", forAdmins, "Download a backup", params{
			switchParam("blobs", "Include the blobs. It is on by default, except with unconfirmed."),
			switchParam("best-effort", "Continue without some blobs; with the operator token, also without a leader."),
			switchParam("unconfirmed", "With best-effort: count the backup only after POST /backup/confirm."),
		}, omitted, 200, tarBody("The backup.")},
		{"GET /transfer", "getTransfer", forAccounts, "Get how far the request has come that the header Flotilla-Transfer names", nil, nil, 200, admin.ResumePoint{}},
		{"POST /transfer", "resumeTransfer", forAccounts, "Continue the request that the header Flotilla-Transfer names", params{
			numberParam("sent", "The byte of the request's body at which this body begins.").asRequired(),
			numberParam("received", "How many bytes of the response have arrived.").asRequired(),
		}, rawBody{mediaTypes: []string{"*/*"}, description: "The rest of the request's body.", isOptional: true},
			200, rawBody{mediaTypes: []string{"application/json", "application/x-tar"}, description: "The rest of the response, with its own status."}},
		{"DELETE /transfer", "cancelTransfer", forAccounts, "End the request that the header Flotilla-Transfer names", nil, nil, 200, emptyObject{}},
		{"POST /backup/confirm", "confirmBackup", forAdmins, "Record that a current and complete backup is stored",
			params{switchParam("blobs", "The backup includes the blobs.")}, nil, 200, struct{}{}},
		{"GET /bucket", "getBucket", forAuditors, "Show the bucket, what it holds, and who cannot read it",
			params{textParam("saver", "ready or failing: the sender, an admin, saves when that is due. While one is ready, pushes wait for room. "+
				"The response then omits faults and problems.")}, nil, 200, admin.BucketStatus{}},
		{"GET /bucket/blobs", "listBucketBlobs", forAuditors, "List the blobs that are saved in the bucket", params{lastParam("digest")}, nil, 200, admin.BucketBlobList{}},
		{"POST /bucket/check", "checkBucket", forAdmins, "Check that the mesh could take over a bucket", nil, admin.Bucket{}, 200, admin.Bucket{}},
		{"POST /bucket/saves", "beginBucketSave", forAdmins, "Begin a save into the bucket", nil, admin.BucketSaveStart{}, 200, admin.BucketSave{}},
		{"PUT /bucket/saves", "continueBucketSave", forAdmins, "Record a step of a save", nil, admin.BucketSaveStep{}, 200, struct{}{}},
		{"POST /restore", "restoreBackup", forAdmins, "Restore a backup into a mesh without repositories",
			params{switchParam("best-effort", "Accept missing and damaged blobs.")}, tarBody("The backup."), 200, admin.Restored{}},
		{"GET /restore/tags", "listExistingTags", forAdmins, "List the tags that the restore of a repository would find",
			params{repoParam(), pageSizeParam(), lastParam("tag")}, nil, 200, admin.ExistingTags{}},
		{"PUT /restore/tags", "restoreTagStack", forAdmins, "Tell a restored tag its earlier images",
			params{repoParam()}, admin.RestoredTagStack{}, 204, nil},
		{"PUT /restore/blob", "restoreBlob", forAdmins, "Store a blob in a repository",
			params{repoParam(), blob}, rawBody{mediaTypes: []string{"application/octet-stream"}, description: "The blob."}, 201, nil},
		{"POST /restore/blob", "relinkBlob", forAdmins, "Store a blob that the mesh still has in a repository", params{repoParam(), blob}, nil, 201, nil},
		{"PUT /restore/manifest", "restoreManifest", forAdmins, "Store a manifest in a repository", params{
			repoParam(), refParam(), listParam("tag", "The tags to set."), switchParam("overwrite", "Move mutable tags that point elsewhere, instead of responding 409."),
			textParam("set", "When the tags were first pushed, in the format of RFC 3339. They keep that age."),
		}, manifest, 201, nil},
	}
}

func listBundleOperations() []operation {
	return []operation{
		{"POST /bundles/export", "exportBundle", forAdmins, "Download a bundle", nil, admin.BundleRequest{}, 200, tarBody("The bundle.")},
		{"POST /bundles/import", "importBundle", forAdmins, "Import a bundle", params{
			switchParam("dry-run", "Only show the changes, and the blobs that the mesh needs."), switchParam("allow-older", "Accept a bundle that is older than the last one."),
		}, tarBody("The bundle, in the order of an export."), 200, admin.BundleImport{}},
		{"GET /bundles/inventory", "getInventory", forAuditors, "List the blobs that a bundle for this mesh may omit", params{repoPatternParam()}, nil, 200, admin.Inventory{}},
		{"POST /bundles/key", "ensureSigningKey", forAdmins, "Get the public key of this mesh's bundles, which is created on first use",
			params{switchParam("replace", "Create a new key.")}, nil, 200, admin.BundleKey{}},
		{"GET /bundles/trust", "listTrustedKeys", forAuditors, "List the trusted keys", nil, nil, 200, admin.TrustedKeys{}},
		{"PUT /bundles/trust", "trustKey", forAdmins, "Trust a key", nil, admin.BundleKey{}, 200, emptyObject{}},
		{"DELETE /bundles/trust", "distrustKey", forAdmins, "Remove a trusted key", params{textParam("key", "The public key, or its ID.").asRequired()}, nil, 200, emptyObject{}},
	}
}

func listWebhookOperations() []operation {
	name := textParam("name", "The name of the webhook.").asRequired()
	return []operation{
		{"GET /webhooks", "listWebhooks", forAdminsUnlessOpen, "List the webhooks, without their secrets", nil, nil, 200, admin.WebhookList{}},
		{"POST /webhooks", "addWebhook", forAdmins, "Add a webhook, or change its named fields", nil, admin.Webhook{}, 201, admin.WebhookChange{}},
		{"PATCH /webhooks", "editWebhook", forAdmins, "Change the named fields of a webhook", params{name}, admin.WebhookEdit{}, 200, admin.Applied{}},
		{"DELETE /webhooks", "removeWebhook", forAdmins, "Remove a webhook", params{name}, nil, 200, admin.WebhookChange{}},
		{"POST /webhooks/replay", "replayWebhook", forAdmins, "Send events again from the history", params{name}, admin.WebhookReplay{}, 200, admin.WebhookReplayed{}},
		{"POST /webhooks/test", "testWebhook", forAdmins, "Send a test event; the response is 200 also if the receiver fails", params{name}, nil, 200, admin.WebhookTest{}},
		{"GET /webhooks/status", "getWebhookStatus", forAdminsUnlessOpen, "Show the state and the pending events of each webhook", nil, nil, 200, admin.WebhooksStatus{}},
	}
}

func undeleteParams() params {
	return params{
		repoParam(), textParam("ref", "A tag, a pattern of tags, a digest or its start. Without it, everything is selected."),
		textParam("since", "Leaves out deletions before this time, such as 2026-12-18T17:00:00Z."),
	}
}
