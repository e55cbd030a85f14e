package signing

import (
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	maxSigners      = 64
	maxRules        = 256 // each is matched against every tag that is set
	maxPatterns     = 16  // of a rule's repositories, and of its tags
	maxAttestations = 8   // of a rule
	maxCachedFiles  = 1000
	// maxClockSkew is how far the time of an attestation may lie in the future.
	maxClockSkew = 10 * time.Minute
)

var predicateURI = regexp.MustCompile(`^[a-zA-Z][a-zA-Z0-9+.-]{0,30}:[!-~]{1,255}$`)

func signerTable(log *slog.Logger) settings.Table[storedSigner] {
	return settings.Table[storedSigner]{Prefix: "signer/", Noun: "signers", Max: maxSigners, Log: log}
}

func ruleTable(log *slog.Logger) settings.Table[admin.Requirement] {
	return settings.Table[admin.Requirement]{Prefix: "require/", Noun: "rules that require signatures", Max: maxRules, Log: log}
}

// need is one claim that a rule requires.
type need struct {
	signer, predicateType string
	maxAge                time.Duration // zero for any age
	scope                 string        // names the rule
}

func (n need) String() string {
	if n.predicateType == signaturePredicate {
		return "a signature by " + n.signer
	}
	text := "an attestation " + n.predicateType + " by " + n.signer
	if n.maxAge > 0 {
		text += " from the last " + settings.FormatDuration(n.maxAge)
	}
	return text
}

// matches reports whether c has the right signer and type, whatever its age.
func (n need) matches(c claim) bool {
	return c.signer == n.signer && c.predicateType == n.predicateType
}

func (n need) isMetBy(c claim, now time.Time) bool {
	age := now.Sub(c.time)
	return n.matches(c) && (n.maxAge == 0 || (!c.time.IsZero() && age <= n.maxAge && age >= -maxClockSkew))
}

// rule is an admin.Requirement in its compiled form.
type rule struct {
	admin.Requirement
	selector oci.Selector
	needs    []need
}

func compileRule(spec admin.Requirement) (r rule, err error) {
	r.Requirement = spec
	if n := len(spec.Repositories); n == 0 || n > maxPatterns || len(spec.Tags) > maxPatterns {
		return r, oci.ErrUnsupported.Because("a rule needs 1 to %d repository patterns, and can have as many tag patterns", maxPatterns)
	}
	if r.selector, err = oci.NewSelector(spec.Repositories, spec.Tags); err != nil {
		return r, oci.ErrUnsupported.Because("%v", err)
	}
	if (spec.SignedBy == "" && len(spec.Attested) == 0) || len(spec.Attested) > maxAttestations {
		return r, oci.ErrUnsupported.Because("a rule needs signedBy, or 1 to %d entries in attested, or both", maxAttestations)
	}
	if spec.SignedBy != "" {
		r.needs = []need{{signer: spec.SignedBy, predicateType: signaturePredicate, scope: spec.Scope()}}
	}
	for _, a := range spec.Attested {
		n := need{signer: a.By, predicateType: a.Type, scope: spec.Scope()}
		if !predicateURI.MatchString(a.Type) || a.Type == signaturePredicate {
			return r, oci.ErrUnsupported.Because("type must be the URI of an attestation's predicate type, as flotilla inspect shows it, not %.80q", a.Type)
		}
		if a.Within != "" {
			if n.maxAge, err = settings.ParseDuration(a.Within); err != nil || n.maxAge <= 0 {
				return r, oci.ErrUnsupported.Because("within must be a duration such as 7d, not %.40q", a.Within)
			}
		}
		r.needs = append(r.needs, n)
	}
	for _, n := range r.needs {
		if !signerName.MatchString(n.signer) {
			return r, oci.ErrUnsupported.Because("signedBy and by need the name of a signer, not %.80q", n.signer)
		}
	}
	return r, nil
}

func (r rule) describe() string {
	var needs []string
	for _, n := range r.needs {
		needs = append(needs, n.String())
	}
	return "require: " + r.Scope() + " needs " + strings.Join(needs, " and ")
}

func (s *signer) describe() string {
	fingerprints := strings.Join(s.fingerprints, ",")
	if len(s.keys) > 0 {
		return "signer: " + s.Name + " keys " + fingerprints
	}
	text := "signer: " + s.Name + " issuer " + s.Issuer + " subject " + s.Subject
	if s.Source != "" {
		text += " source " + s.Source
	}
	if s.SourceRef != "" {
		text += " sourceRef " + s.SourceRef
	}
	return text + " roots " + fingerprints
}

// policy holds all signers and rules. No image meets a rule whose signer is absent.
type policy struct {
	signers []*signer
	rules   []rule
	shown   *lru.Cache[claimKey, []claim] // spares each view of an image the verification of its SBOM
}

func loadSigners(from settings.Reader, log *slog.Logger) ([]*signer, error) {
	cache := rootCache{}
	return settings.Compile(signerTable(log), from, func(row settings.Row[storedSigner]) (*signer, error) {
		return compileSigner(row.Value.decode(), cache)
	})
}

func loadPolicy(from settings.Reader, log *slog.Logger) (p policy, err error) {
	p.shown, _ = lru.New[claimKey, []claim](maxCachedFiles)
	p.signers, err = loadSigners(from, log)
	if err != nil {
		return p, err
	}
	p.rules, err = settings.Compile(ruleTable(log), from, func(row settings.Row[admin.Requirement]) (rule, error) { return compileRule(row.Value) })
	slices.SortStableFunc(p.rules, func(a, b rule) int { return strings.Compare(a.Scope(), b.Scope()) })
	return p, err
}

// listNeeds returns the needs of all rules that select the tag, in a new slice.
func (p policy) listNeeds(t metadata.TagTarget) (needs []need) {
	if len(p.rules) == 0 {
		return nil
	}
	name := oci.Components(t.Repo)
	for _, r := range p.rules {
		if r.selector.SelectsRepository(name) && r.selector.SelectsTag(t.Tag, t.Digest) {
			needs = append(needs, r.needs...)
		}
	}
	return needs
}

// selectSigners returns the signers that one of needs names.
func (p policy) selectSigners(needs ...need) []*signer {
	return slices.DeleteFunc(slices.Clone(p.signers), func(s *signer) bool {
		return !slices.ContainsFunc(needs, func(n need) bool { return n.signer == s.Name })
	})
}

func (p policy) describe() (lines []string) {
	for _, s := range p.signers {
		lines = append(lines, s.describe())
	}
	for _, r := range p.rules {
		lines = append(lines, r.describe())
	}
	return lines
}
