package signing

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	maxListedFailures = 1000
	maxShownTypeSize  = 300 // in bytes
)

// VerifyImage implements api.Verifier.
func (v *Verifier) VerifyImage(ctx context.Context, repo string, d digest.Digest) (verified *admin.Verification, warning string) {
	p, err := v.currentPolicy()
	s := search{cfg: v.cfg, limits: v.displayLimits, repo: repo, image: d, signers: p.signers, cache: p.shown, errUnread: err}
	s.isEnough = func(claim) bool { return false }
	s.isWanted = func(predicateType string) bool {
		return !slices.ContainsFunc(s.claims, func(c claim) bool { return c.predicateType == predicateType })
	}
	if len(p.signers) > 0 {
		s.run(ctx)
	}
	if s.errUnread != nil {
		warning = "some attachments are not verified, because they cannot be read now"
	} else if s.isTruncated {
		warning = "some attachments are not verified here, because they exceed the limits of " + s.limits.String()
	}
	if len(s.claims) == 0 {
		return nil, warning
	}
	compareKinds := func(a, b claim) int {
		return cmp.Or(cmp.Compare(a.signer, b.signer), cmp.Compare(a.predicateType, b.predicateType))
	}
	slices.SortFunc(s.claims, func(a, b claim) int { return cmp.Or(compareKinds(a, b), b.time.Compare(a.time)) })
	verified = new(admin.Verification)
	for _, c := range slices.CompactFunc(s.claims, func(a, b claim) bool { return compareKinds(a, b) == 0 }) {
		if c.predicateType == signaturePredicate {
			verified.SignedBy = append(verified.SignedBy, c.signer)
		} else {
			verified.Attested = append(verified.Attested, admin.VerifiedAttestation{By: c.signer, Type: admin.Truncate(c.predicateType, maxShownTypeSize), Time: c.time})
		}
	}
	return verified, warning
}

// HasSigners implements api.Verifier.
func (v *Verifier) HasSigners() bool {
	p, _ := v.currentPolicy() // VerifyImage warns of the error
	return len(p.signers) > 0
}

// VerifyAllTags implements api.Verifier.
func (v *Verifier) VerifyAllTags(ctx context.Context) (admin.RequirementReport, error) {
	p, err := v.syncPolicy(ctx)
	if err != nil {
		return admin.RequirementReport{}, err
	}
	progress.Begin(ctx, "verifying the tags")
	report, err := v.surveyTags(ctx, p, func(done int) { progress.Set(ctx, int64(done), 0) })
	report.Rules = p.describe()
	report.Warnings = v.Warnings()
	return report, err
}

// surveyTags checks the existing tags against p. After an error, the report covers the tags before it.
func (v *Verifier) surveyTags(ctx context.Context, p policy, onProgress func(done int)) (report admin.RequirementReport, _ error) {
	repos, err := v.listCoveredRepositories(ctx, p)
	if err != nil {
		return report, err
	}
	for _, repo := range repos {
		var tags []metadata.TagDetails
		if err := v.cfg.Catalog.ViewTags(func(view *metadata.TagView) (err error) {
			tags, err = view.Tags(repo, "", func(string) bool { return true })
			return err
		}); err != nil {
			return report, err
		}
		for _, tag := range tags {
			t := metadata.TagTarget{Repo: repo, Tag: tag.Name, Digest: tag.Digest}
			if p.listNeeds(t) == nil {
				continue
			}
			err := v.checkTag(ctx, p, t, transaction{})
			if refusal, ok := errors.AsType[*oci.Error](err); err == nil {
				report.Passed++
			} else if !ok || ctx.Err() != nil {
				return report, err
			} else if report.Failed++; report.Failed <= maxListedFailures {
				report.Failures = append(report.Failures, admin.TagFailure{Repository: repo, Tag: t.Tag, Digest: t.Digest, Message: refusal.Message})
			}
			onProgress(report.Passed + report.Failed)
		}
	}
	return report, nil
}

func (v *Verifier) listCoveredRepositories(ctx context.Context, p policy) (repos []string, err error) {
	var patterns []string
	for _, r := range p.rules {
		patterns = append(patterns, r.Repositories...)
	}

	err = v.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		return view.EachRepositoryIn(metadata.NewScope(patterns...), func(repo string) error {
			name := oci.Components(repo)
			if slices.ContainsFunc(p.rules, func(r rule) bool { return r.selector.SelectsRepository(name) }) {
				repos = append(repos, repo)
			}
			return ctx.Err()
		})
	})
	return repos, err
}

// Warnings says where rules are not enforced, as after a restore or an enrolment. The lines name no rule, because
// every account may read the status.
func (v *Verifier) Warnings() (lines []string) {
	p, _ := v.currentPolicy() // a policy that cannot be read refuses every tag
	if len(p.rules) == 0 {
		return nil
	}
	if errors.Is(CheckNotMirrored(v.cfg.Settings), oci.ErrUnsupported) {
		lines = append(lines, "a rule that requires signatures matches mirrored repositories, whose tags are not checked: narrow it in the section require")
	}
	return lines
}
