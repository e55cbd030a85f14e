package document

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// sectionSchema is all that is known of a section of the configuration document without a mesh.
type sectionSchema struct {
	fields map[string]any               // pointers to empty values for the decoder, by their top-level names
	check  func(*settings.Source) error // judges the decoded values
	docs   map[string]settings.FieldDoc // the texts that editors show
}

// describeDocument joins the schemas of all sections. A test in package node compares its fields with the
// sections of a running node.
func describeDocument(checks EntryChecks) sectionSchema {
	sections := []sectionSchema{ // in the order in which mistakes are reported
		describePolicySection(),
		describeRetentionSection(checks.Retention),
		describeMeshSection(checks),
		describeTokenServerSection(),
		describeUpstreamSection(checks.Upstream),
		describeSyncSection(checks.Sync),
		describePinSection(checks.Pin),
		describeSitePinSection(checks.SitePin),
		describeQuotaSection(checks.Quota),
		describeWebhookSection(checks.Webhook),
		describeSignerSection(checks.Signer),
		describeRequireSection(checks.Requirement),
		describeScanningSection(checks.Scanning),
		describeBucketSection(checks.Bucket),
		describeTeamSection(),
		describeTrustSection(),
		describeLoginSection(),
		describeAccountSections(),
	}
	whole := sectionSchema{fields: map[string]any{}, docs: map[string]settings.FieldDoc{}}
	for _, s := range sections {
		maps.Copy(whole.fields, s.fields)
		maps.Copy(whole.docs, s.docs)
	}
	whole.check = func(src *settings.Source) error {
		for _, s := range sections {
			if err := s.check(src); err != nil {
				return err
			}
		}
		return nil
	}
	return whole
}

// newValueSchema returns the schema of a section with one top-level field.
func newValueSchema[T any](field string, check func(*settings.Source, T) error, docs map[string]settings.FieldDoc) sectionSchema {
	var value T
	return sectionSchema{map[string]any{field: &value}, func(src *settings.Source) error { return check(src, value) }, docs}
}

// newListSchema returns the schema of a list whose entries are checked one by one. check may be nil.
func newListSchema[T any](field string, check func(T) error, docs map[string]settings.FieldDoc) sectionSchema {
	return newValueSchema(field, func(src *settings.Source, entries []T) error { return checkEntries(src, field, entries, check) }, docs)
}

// EntryChecks validate single entries of the sections that other packages provide. Each is optional.
type EntryChecks struct {
	Upstream func(admin.Upstream) error
	Sync     func(admin.Sync) error
	Pin      func(admin.Pin) error
	SitePin  func(admin.SitePin) error
	Quota    func(admin.QuotaEntry) error
	Webhook  func(admin.Webhook) error
	Scanning func(admin.Scanning) error
	Bucket   func(admin.Bucket) error

	Signer      func(admin.Signer) error
	Requirement func(admin.Requirement) error

	Retention func([]admin.RetentionRule, *settings.Source) error // checks the whole section

	IsValidZone func(string) bool
	LinkAge     time.Duration // see metadata.CheckRetention
}

func checkEntries[T any](src *settings.Source, field string, entries []T, check func(T) error) error {
	for i := 0; check != nil && i < len(entries); i++ {
		if err := check(entries[i]); err != nil {
			return src.Locate(fmt.Sprintf("%s[%d]", field, i), err)
		}
	}
	return nil
}

// Check returns the mistakes that show without a mesh in a document from settings.Load:
// those of syntax, names and types, those in the access policy and the accounts, and what checks find.
func Check(text []byte, checks EntryChecks) error {
	d := describeDocument(checks)
	src, err := settings.Parse(text)
	if err != nil {
		return err
	}
	if err := src.Decode(d.fields); err != nil {
		return err
	}
	return d.check(src)
}

// CheckForNewMesh returns the error with which a mesh without any settings would refuse text. a
// and featureSections must stand for such a mesh. The section "settings" is left to Check,
// because it depends on the members that will join.
func CheckForNewMesh(ctx context.Context, text []byte, a *auth.Authority, featureSections []settings.Section) error {
	sections := listSections(a, featureSections, ignoredMeshSection{})
	_, _, err := settings.Document{Store: settings.EmptyStore{}, Sections: sections}.Apply(ctx, text, settings.ApplyOptions{DryRun: true})
	return err
}

// ignoredMeshSection decodes the section "settings", and stages nothing.
type ignoredMeshSection struct{}

// Export implements settings.Section.
func (ignoredMeshSection) Export(*settings.Plan) (settings.Content, error) {
	return settings.Content{}, nil
}

// NewDraft implements settings.Section.
func (ignoredMeshSection) NewDraft() settings.Draft {
	return settings.Draft{
		Fields: map[string]any{"settings": new(admin.MeshSettings)},
		Stage:  func(context.Context, *settings.Plan, *settings.Source) ([]string, error) { return nil, nil },
	}
}

// Schema returns the JSON Schema of the configuration document.
func Schema() ([]byte, error) {
	d := describeDocument(EntryChecks{})
	return settings.Schema("flotilla configuration document", d.fields, d.docs)
}
