package signing

import (
	"context"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

const (
	// previewTimeout limits the check of existing tags while a document is applied.
	previewTimeout   = 3 * time.Second
	maxPreviewedTags = 10
)

// CheckSigner returns the mistakes in a signer.
func CheckSigner(spec admin.Signer) error {
	_, err := compileSigner(spec, rootCache{})
	return err
}

// CheckRequirement returns the mistakes in a rule that do not depend on other settings.
func CheckRequirement(spec admin.Requirement) error {
	_, err := compileRule(spec)
	return err
}

// CheckNotMirrored returns an error if a rule can match a mirrored repository. A mirror passes new images on before
// it has their signatures, so such a rule would protect nothing.
func CheckNotMirrored(from settings.Reader) error {
	rows, err := ruleTable(nil).Rows(from)
	if err != nil || len(rows) == 0 {
		return err
	}
	resolve, err := upstreams.PatternResolver(from)
	if err != nil {
		return err
	}
	isAlias := func(pattern string) bool { _, isMirrored := resolve(pattern); return isMirrored }
	for _, row := range rows {
		if patterns := row.Value.Repositories; upstreams.MayMatchMirrored(from, patterns) || slices.ContainsFunc(patterns, isAlias) {
			return oci.ErrUnsupported.Because("the rule %s of the section require would match mirrored repositories, whose tags cannot be checked: "+
				"name only your own repositories there, and promote mirrored images into them with flotilla tag", row.Value.Scope())
		}
	}
	return nil
}

// Sections returns the sections "signers" and "require" of the configuration document.
func (v *Verifier) Sections() []settings.Section {
	return []settings.Section{settings.ListSection("signers", signerKind{}), reviewedSection{settings.ListSection("require", ruleKind{}), v}}
}

// reviewedSection adds the checks that span both sections, of which a document may have only one.
type reviewedSection struct {
	settings.Section
	verifier *Verifier
}

// NewDraft implements settings.Section.
func (s reviewedSection) NewDraft() settings.Draft {
	draft := s.Section.NewDraft()
	draft.Review = s.verifier.reviewPlan
	return draft
}

// reviewPlan refuses a changed policy that cannot be enforced, and warns of the existing tags that fail it.
func (v *Verifier) reviewPlan(ctx context.Context, plan *settings.Plan) error {
	if err := plan.RefuseNewUnsafe(FindUnsafe); err != nil {
		return err
	}

	before, err := loadPolicy(plan.Stored(), nil)
	if err != nil {
		return err
	}
	after, err := loadPolicy(plan, nil)
	if err != nil || len(after.rules) == 0 || slices.Equal(before.describe(), after.describe()) {
		return err
	}
	for _, r := range after.rules {
		for _, n := range r.needs {
			if len(after.selectSigners(n)) == 0 {
				return oci.ErrUnsupported.Because("the rule %s needs the signer %s, which the section signers lacks", n.scope, n.signer)
			}
		}
	}
	if err := CheckNotMirrored(plan); err != nil || v.cfg.Catalog == nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, previewTimeout)
	defer cancel()
	report, err := v.surveyTags(ctx, after, func(int) {})
	for _, failure := range report.Failures[:min(len(report.Failures), maxPreviewedTags)] {
		plan.Warnf("%s; the tag stays", failure.Message)
	}
	if err != nil || report.Failed > maxPreviewedTags {
		plan.Warnf("%d of the first %d existing tags fail the rules; flotilla verify checks all once the rules apply", report.Failed, report.Passed+report.Failed)
	}
	return nil
}

// signerKind validates and stages signers.
type signerKind struct{}

// List implements settings.Kind.
func (signerKind) List(plan *settings.Plan) ([]admin.Signer, error) {
	signers, err := loadSigners(plan, nil)
	var specs []admin.Signer
	for _, s := range signers {
		specs = append(specs, s.Signer)
	}
	return specs, err
}

// Normalize implements settings.Kind.
func (signerKind) Normalize(_ *settings.Plan, spec admin.Signer) (admin.Signer, error) {
	s, err := compileSigner(spec, rootCache{})
	if err != nil {
		return spec, err
	}
	return s.Signer, nil
}

// Describe implements settings.Kind.
func (signerKind) Describe(spec admin.Signer) (id, line string) {
	s, _ := compileSigner(spec, rootCache{}) // List or Normalize has validated it
	return s.Name, s.describe()
}

// Put implements settings.Kind.
func (signerKind) Put(_ context.Context, plan *settings.Plan, spec admin.Signer) error {
	if mayAcceptOwnBranches(spec) {
		plan.Warnf("if the workflow of the signer %s is reusable, any branch can call it at the ref in the subject: %s", spec.Name, sourceRefAdvice)
	}
	return signerTable(nil).Put(plan, spec.Name, storedSigner{Signer: spec})
}

// Delete implements settings.Kind.
func (signerKind) Delete(_ context.Context, plan *settings.Plan, spec admin.Signer) error {
	return signerTable(nil).Delete(plan, spec.Name)
}

// ruleKind validates and stages rules.
type ruleKind struct{}

// List implements settings.Kind.
func (ruleKind) List(plan *settings.Plan) ([]admin.Requirement, error) {
	return settings.Compile(ruleTable(nil), plan, func(row settings.Row[admin.Requirement]) (admin.Requirement, error) {
		return row.Value, CheckRequirement(row.Value)
	})
}

// Normalize implements settings.Kind.
func (ruleKind) Normalize(plan *settings.Plan, spec admin.Requirement) (admin.Requirement, error) {
	var withoutUpstreams settings.PatternResolver // CheckNotMirrored refuses the names of upstreams
	spec.Repositories = withoutUpstreams.ResolveRule(plan, spec.Repositories, false)
	return spec, CheckRequirement(spec)
}

// Describe implements settings.Kind. All fields identify a rule, so that two rules for the same tags both apply.
func (ruleKind) Describe(spec admin.Requirement) (id, line string) {
	r, _ := compileRule(spec) // List or Normalize has validated it
	return r.describe(), r.describe()
}

// Put implements settings.Kind.
func (k ruleKind) Put(_ context.Context, plan *settings.Plan, spec admin.Requirement) error {
	id, _ := k.Describe(spec)
	return ruleTable(nil).Put(plan, digest.FromString(id).Encoded()[:32], spec)
}

// Delete implements settings.Kind. It searches the rows, because another release may word the identity differently.
func (k ruleKind) Delete(_ context.Context, plan *settings.Plan, spec admin.Requirement) error {
	wanted, _ := k.Describe(spec)
	rows, err := ruleTable(nil).Rows(plan)
	for _, row := range rows {
		if id, _ := k.Describe(row.Value); id == wanted {
			return ruleTable(nil).Delete(plan, row.ID)
		}
	}
	return err
}
