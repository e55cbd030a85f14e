package sealed

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	seeStatus      = "; see flotilla secret status"
	maxNamedInLine = 8
)

// summarize names the members among items, and only counts the rest, because every account may read a warning.
func summarize(items []admin.OpenSecret) string {
	var kinds, parts []string
	owners := map[string][]string{}
	for _, item := range items {
		if owners[item.Kind] == nil {
			kinds = append(kinds, item.Kind)
		}
		_, owner, _ := strings.Cut(item.ID, "/")
		owners[item.Kind] = append(owners[item.Kind], owner)
	}
	for _, kind := range kinds {
		switch names := owners[kind]; {
		case names[0] == "":
			parts = append(parts, kind)
		case (kind == meshSecretKind || kind == tlsKeyKind) && len(names) <= maxNamedInLine:
			parts = append(parts, fmt.Sprintf("%s (at %s)", kind, strings.Join(names, ", ")))
		default:
			parts = append(parts, fmt.Sprintf("%s (%d)", kind, len(names)))
		}
	}
	return strings.Join(parts, ", ")
}

func selectItems(items []admin.OpenSecret, isWanted func(admin.OpenSecret) bool) []admin.OpenSecret {
	return slices.DeleteFunc(slices.Clone(items), func(item admin.OpenSecret) bool { return !isWanted(item) })
}

// ValueWarnings returns lines about the values that this node cannot decrypt, or only with its second secret.
func (s *Service) ValueWarnings() (lines []string) {
	found, err := s.loadValues()
	if err != nil { // MeshWarnings reports it
		return nil
	}
	add := func(state, text string) {
		if items := selectItems(found.open, func(item admin.OpenSecret) bool { return item.State == state }); len(items) > 0 {
			lines = append(lines, text+": "+summarize(items)+seeStatus)
		}
	}
	add(admin.SecretUnreadable, "encrypted with a secret that this node does not have")
	add(admin.SecretRotating, "encrypted with this node's second secret, which must stay for now")
	return lines
}

// assessLocally is Status without a request to another node. Outside a theft it ignores silent members, which have
// a warning of their own.
func (s *Service) assessLocally(members []Member) (admin.SecretStatus, error) {
	status, err := s.assess(members, s.cfg.Sites.ListKnownTrust)
	if status.Theft == nil || !status.Theft.Closed.IsZero() {
		status.Open = slices.DeleteFunc(status.Open, func(item admin.OpenSecret) bool {
			return item.Kind == meshSecretKind && item.State == admin.SecretUnknown
		})
	}
	return status, err
}

// MeshWarnings returns a line about what a thief can still use, and one about the members that accept two secrets.
// Either may be "".
func (s *Service) MeshWarnings(members []Member) (theft, rotation string) {
	status, err := s.assessLocally(members)
	if err != nil {
		return "it is unknown whether stolen secrets are in use" + seeStatus, ""
	}
	if items := selectItems(status.Open, concernsTheft); len(items) > 0 {
		theft = fmt.Sprintf("not replaced since the theft declared on %s: %s%s", status.Theft.Declared.Format(time.DateOnly), summarize(items), seeStatus)
	}
	isRotating := func(item admin.OpenSecret) bool {
		return item.Kind == meshSecretKind && item.State == admin.SecretRotating
	}
	if items := selectItems(status.Open, isRotating); len(items) > 0 {
		rotation = "the rotation of the mesh's secret is unfinished, so two secrets are accepted: " + summarize(items) + seeStatus
	}
	return theft, rotation
}

// CountOpen returns the number of open items for every state. A failure counts as one that is unknown.
func (s *Service) CountOpen(members []Member) map[string]int {
	counts := map[string]int{admin.SecretStolen: 0, admin.SecretUnknown: 0, admin.SecretRotating: 0, admin.SecretUnreadable: 0}
	status, err := s.assessLocally(members)
	if err != nil {
		counts[admin.SecretUnknown]++
	}
	for _, item := range status.Open {
		counts[item.State]++
	}
	return counts
}
