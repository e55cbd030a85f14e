package document

import (
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// These schemas are not in the packages of their features, because Schema must return all of them,
// and package api cannot import those packages.

func describeUpstreamSection(check func(admin.Upstream) error) sectionSchema {
	return newListSchema("upstreams", check, map[string]settings.FieldDoc{
		"upstreams":             {Text: "All registries that the mesh mirrors as a proxy cache."},
		"upstreams.host":        {Text: `The registry's name in image references, such as docker.io; "*" serves all other names.`, IsRequired: true},
		"upstreams.url":         {Text: "The registry's address. The default is https://HOST."},
		"upstreams.prefix":      {Text: "The path below which the registry has the repositories, such as a Harbor project."},
		"upstreams.username":    {Text: "The user that all nodes log in with."},
		"upstreams.password":    {Text: "If omitted, the stored password is kept, unless username or url changes."},
		"upstreams.helper":      {Text: "Gets the credentials from docker-credential-HELPER on each node."},
		"upstreams.clientCert":  {Text: "Certificate chain in PEM, for mutual TLS."},
		"upstreams.clientKey":   {Text: "Private key in PEM. If omitted, the stored key is kept, unless url changes."},
		"upstreams.ca":          {Text: "Certificates in PEM to trust in addition to the system's."},
		"upstreams.expectLogin": {Text: "Turns off the warning that anonymous clients cannot pull these images."},
		"upstreams.cacheCopies": {Text: "Number of nodes that cache each layer, from 1 to 3."},
		"upstreams.allow":       {Text: "Patterns of the repositories to mirror, without the host. The default is all."},
		"upstreams.deny":        {Text: "Patterns of repositories that are not mirrored."},
		"upstreams.minAge":      {Text: "How long the mesh must have known an image before a tag gets it, such as 3d."},
		"upstreams.checkAfter":  {Text: "How long a resolved tag is cached. The default is 1m."},
		"upstreams.zones":       {Text: "Zones whose nodes may contact the registry. The default is all."},
		"upstreams.offline":     {Text: "Never contact the registry, and let clients push to its repositories."},
		"upstreams.takenOver":   {Text: "The mesh has replaced the registry, and owns its repositories."},
	})
}

func describeSyncSection(check func(admin.Sync) error) sectionSchema {
	return newListSchema("syncs", check, map[string]settings.FieldDoc{
		"syncs":             {Text: "All scheduled copies from upstreams."},
		"syncs.repo":        {Text: "A repository or pattern with its host, such as docker.io/library/alpine.", IsRequired: true},
		"syncs.tags":        {Text: "Tag patterns. The default is all tags."},
		"syncs.excludeTags": {Text: "Patterns of tags to leave out."},
		"syncs.semver":      {Text: `A range of versions, such as ">=1.25, <2".`},
		"syncs.newest":      {Text: "Copy only this many of the highest versions of each repository, and the highest that is no pre-release."},
		"syncs.platforms":   {Text: "Such as linux/arm64. The default is all platforms."},
		"syncs.every":       {Text: "Interval between runs. The default is 6h."},
		"syncs.hours":       {Text: "When the sync may run, in UTC, such as 22:00-06:00."},
		"syncs.prune":       {Text: "Delete tags that the upstream no longer has."},
	})
}

func describePinSection(check func(admin.Pin) error) sectionSchema {
	return newListSchema("pins", check, map[string]settings.FieldDoc{
		"pins":          {Text: "All pins that keep images stored in a zone."},
		"pins.zone":     {Text: "The zone that holds the images.", IsRequired: true},
		"pins.repo":     {Text: "A repository pattern. It is required without a list."},
		"pins.list":     {Text: "The name of a list of images, in place of repo and tag."},
		"pins.names":    {Text: "The images of the list as one text, each on its own line: NAME:TAG, NAME@DIGEST or NAME:TAG@DIGEST."},
		"pins.tag":      {Text: "A tag pattern, or a digest. If omitted, the pin covers all images of the repositories."},
		"pins.platform": {Text: "Platforms such as linux/arm64, separated by commas. The default is all."},
		"pins.copies":   {Text: "Number of nodes in the zone that hold each blob."},
	})
}

func describeSitePinSection(check func(admin.SitePin) error) sectionSchema {
	return newListSchema("sitePins", check, map[string]settings.FieldDoc{
		"sitePins":             {Text: "All pins that replicate tags to the edge sites of this mesh."},
		"sitePins.site":        {Text: "A pattern of site names, such as shop-*.", IsRequired: true},
		"sitePins.labels":      {Text: "Labels such as ring=1. A site must have all of them."},
		"sitePins.repo":        {Text: "A repository pattern. It is required without a list."},
		"sitePins.list":        {Text: "The name of a list of images, in place of repo and tag."},
		"sitePins.names":       {Text: "The images of the list as one text, each on its own line: NAME:TAG, NAME@DIGEST or NAME:TAG@DIGEST."},
		"sitePins.tag":         {Text: "A tag pattern, or a digest. The default is all tags."},
		"sitePins.attachments": {Text: "The kinds of attachments to replicate: signature, attestation, sbom, provenance and other, or none. The default is all."},
		"sitePins.platforms":   {Text: "Such as linux/arm64. The default is all platforms."},
		"sitePins.newest":      {Text: "Hold only this many of the most recently pushed tags of each repository, the highest version, and the highest without a suffix."},
		"sitePins.together":    {Text: "Switch all tags of the pin atomically, when the site has all their images."},

		"sitePins.waitForUnmetered": {Text: "How long a site leaves the download of an image to an unmetered link, such as 30d."},
	})
}

func describeScanningSection(checkSetting func(admin.Scanning) error) sectionSchema {
	check := func(src *settings.Source, setting admin.Scanning) error {
		if checkSetting == nil {
			return nil
		}
		return src.Locate("scanning", checkSetting(setting))
	}
	return newValueSchema("scanning", check, map[string]settings.FieldDoc{
		"scanning":            {Text: "Where the result of flotilla scan is, and whose result counts. {} turns it off."},
		"scanning.robot":      {Text: "The account that runs flotilla scan. Its pulls do not count as use for retention. Required."},
		"scanning.repository": {Text: "The repository for the result, which no site gets. The default is scans."},
		"scanning.warnAfter":  {Text: "The age of the result or its database at which status warns. The default is 3d."},
	})
}

func describeQuotaSection(check func(admin.QuotaEntry) error) sectionSchema {
	return newListSchema("quotas", check, map[string]settings.FieldDoc{
		"quotas":              {Text: "All limits on the bytes that repositories may hold. Every matching quota applies."},
		"quotas.repositories": {Text: "Patterns of the repositories that share the quota.", IsRequired: true},
		"quotas.bytes":        {Text: "A size such as 500GiB.", IsRequired: true},
	})
}

func describeSignerSection(check func(admin.Signer) error) sectionSchema {
	return newListSchema("signers", check, map[string]settings.FieldDoc{
		"signers":             {Text: "All public keys and identities whose cosign signatures and attestations the mesh verifies."},
		"signers.name":        {Text: "Lower-case letters, digits, dots, underscores and hyphens.", IsRequired: true},
		"signers.keys":        {Text: "Up to 8 public keys in PEM, such as cosign.pub. A signature by any of them counts."},
		"signers.issuer":      {Text: "For an identity instead of keys: the exact OIDC issuer in its certificates."},
		"signers.subject":     {Text: "The workflow or account that signs. A final * matches any ending."},
		"signers.source":      {Text: "The repository for which the workflow ran, as certificates name it. A final * matches any ending. The default is the subject's repository."},
		"signers.sourceRef":   {Text: "The Git ref of the code that was built, such as refs/tags/v1. A final * matches any ending. Required if the workflow is outside source; * accepts every ref."},
		"signers.trustedRoot": {Text: "Sigstore's trusted root in JSON, or up to 4 on lines of their own, as gh attestation trusted-root prints them."},
	})
}

func describeRequireSection(check func(admin.Requirement) error) sectionSchema {
	return newListSchema("require", check, map[string]settings.FieldDoc{
		"require":                 {Text: "All rules for what an image needs before a tag may name it. Every matching rule applies."},
		"require.repositories":    {Text: "Repository patterns, which must not match mirrored repositories.", IsRequired: true},
		"require.tags":            {Text: "Tag patterns. The default is all tags but those of signatures and other attachments."},
		"require.signedBy":        {Text: "The signer who must have signed the image."},
		"require.attested":        {Text: "Attestations that the image must all have."},
		"require.attested.by":     {Text: "The signer of the attestation.", IsRequired: true},
		"require.attested.type":   {Text: "The URI of its predicate type.", IsRequired: true},
		"require.attested.within": {Text: "The greatest age of the timestamp in its predicate, such as 7d. The default is any age."},
	})
}

func describeWebhookSection(check func(admin.Webhook) error) sectionSchema {
	return newListSchema("webhooks", check, map[string]settings.FieldDoc{
		"webhooks":              {Text: "All receivers that get an HTTP request when a tag changes."},
		"webhooks.name":         {Text: "Lower-case letters, digits, dots, underscores and hyphens.", IsRequired: true},
		"webhooks.url":          {Text: "The receiver's address. If omitted, or as exported with /*** for its path, the stored one is kept."},
		"webhooks.secret":       {Text: "Key of the signature in X-Signature. If omitted, the stored secret is kept, unless url changes."},
		"webhooks.secretHeader": {Text: "A header in which the secret itself is sent too, such as X-Webhook-Secret."},
		"webhooks.ca":           {Text: "Certificates in PEM to trust in addition to the system's."},
		"webhooks.repositories": {Text: "Repository patterns. The default is all repositories."},
		"webhooks.tags":         {Text: "Tag patterns. The default is all tags but those of signatures and other attachments."},
		"webhooks.events":       {Text: "The default is tagged.", Values: []string{admin.EventTagged, admin.EventUntagged, admin.EventDeleted}},
		"webhooks.format":       {Text: "The default is cloudevents.", Values: []string{admin.FormatCloudEvents, admin.FormatDistribution}},
		"webhooks.contentType":  {Text: "The Content-Type of the requests. The default is the media type of the format.", Values: []string{admin.ContentTypeJSON}},
		"webhooks.skipCopies":   {Text: "Leave out old tags that are restored, put back, or copied by the first run of a sync."},
		"webhooks.batch":        {Text: "The most events in one request, up to 256. The default is 1."},
		"webhooks.registry":     {Text: "The host by which the receiver knows this registry. The default is --registry-name."},
		"webhooks.zone":         {Text: "The zone that sends the requests. The default is the leader's."},
	})
}

func describeRetentionSection(checkRules func([]admin.RetentionRule, *settings.Source) error) sectionSchema {
	check := func(src *settings.Source, rules []admin.RetentionRule) error {
		if checkRules == nil {
			return nil
		}
		return checkRules(rules, src)
	}
	return newValueSchema("retention", check, map[string]settings.FieldDoc{
		"retention":              {Text: "All rules that remove old tags. The first rule that matches a tag decides; other tags stay."},
		"retention.repositories": {Text: "Repository patterns.", IsRequired: true},
		"retention.tags":         {Text: "Tag patterns. The default is all tags."},
		"retention.newest":       {Text: "Keep the tags of this many most recently tagged images in each repository, from 1 to 1000."},
		"retention.for":          {Text: "Keep each tag for this long after it was set, such as 14d. Without newest and for, all tags stay."},
		"retention.untagged":     {Text: "How long an image without a tag is kept: forever, or a duration such as 7d. Only in a rule without tags."},
		"retention.ignore":       {Text: "Protections that this rule ignores: pulls, lastImage, repositoryPins."},
		"retention.mirrored":     {Text: "Also delete in mirrored repositories."},
	})
}

func describeMeshSection(checks EntryChecks) sectionSchema {
	check := func(src *settings.Source, given admin.MeshSettings) error {
		return checkMeshSettings(given, src, checks)
	}
	return newValueSchema("settings", check, map[string]settings.FieldDoc{
		"settings":                 {Text: "Settings of the whole mesh. An omitted setting is unchanged."},
		"settings.copies":          {Text: "Replication factor: the number of copies of each blob, from 1 to 15."},
		"settings.survive":         {Text: "The failure that an acknowledged push must survive: of a node, or of a whole zone. The default is zone while three zones may vote.", Values: []string{admin.SurviveNode, admin.SurviveZone}},
		"settings.mainZone":        {Text: `The preferred zone of the Raft leader; "" for none.`},
		"settings.keepDeleted":     {Text: "How long the deletion of an image can be undone: from 1d, the default, to 365d."},
		"settings.open":            {Text: "Whether every client may pull, push and delete while the mesh has no accounts."},
		"settings.keepReleases":    {Text: "How many earlier good releases of a pinned tag are kept for rollbacks: from 1 to 100."},
		"settings.ignorePullsBy":   {Text: "Accounts, such as a scanner's, whose pulls do not keep images from expiring."},
		"settings.machineAccounts": {Text: "Accounts that may report which images Kubernetes nodes run, so that the mesh keeps them. The default is the account machines."},
		"settings.keepUntagged":    {Text: "How long an image without a tag is kept: forever, or a duration such as 30d."},
	})
}

func describeBucketSection(check func(admin.Bucket) error) sectionSchema {
	checkSection := func(src *settings.Source, bucket admin.Bucket) error {
		if check == nil {
			return nil
		}
		if err := check(bucket); err != nil {
			return src.Locate("bucket", err)
		}
		return nil
	}
	return newValueSchema("bucket", checkSection, map[string]settings.FieldDoc{
		"bucket":               {Text: "The S3 bucket into which flotilla bucket save writes the blobs and the metadata. {} removes it."},
		"bucket.url":           {Text: "s3://BUCKET/FOLDER."},
		"bucket.endpoint":      {Text: "The server, such as https://s3.example:9000. The default is AWS_ENDPOINT_URL, or else Amazon."},
		"bucket.region":        {Text: "The bucket's region. The default is AWS_REGION."},
		"bucket.urlStyle":      {Text: "Where requests name the bucket. The default is auto.", Values: []string{"auto", "path", "virtual"}},
		"bucket.instanceRole":  {Text: "Without a key in the environment, get one from the metadata service of the instance or container."},
		"bucket.zones":         {Text: "The zones whose disks offload saved blobs to the bucket; [] for none. The default is the mesh's only zone."},
		"bucket.outlastsZones": {Text: "States that the bucket survives the loss of any one of several zones."},
	})
}
