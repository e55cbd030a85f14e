package auth

import (
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Scope is the access that a client requests a token for: actions on one repository. If Repository
// is empty, the scope is the repository list, and Actions is ignored.
type Scope struct {
	Repository string
	Actions    Action
}

// maxScopes limits the scopes of one token request. A push needs one for its repository, and one for
// each repository that it mounts from.
const maxScopes = 32

// These are the scope keywords from the distribution project's "Token Scope Documentation".
const (
	repositoryType = "repository"
	registryType   = "registry"
	catalogName    = "catalog"
	anyAction      = "*"
)

// scopeActions maps the action names of a scope to actions, in output order. "pull" includes List,
// because clients request only "pull" to list tags.
var scopeActions = []struct {
	name string
	act  Action
}{{"pull", Pull | List}, {"push", Push}, {"delete", Delete}}

// String formats the scope for a challenge. It returns "" if the repository name is invalid or there
// are no actions.
func (s Scope) String() string {
	switch {
	case s.Repository == "":
		return registryType + ":" + catalogName + ":" + anyAction
	case oci.CheckName(s.Repository) != nil:
		return ""
	}
	names := actionsToScopeNames(s.Actions)
	if len(names) == 0 {
		return ""
	}
	return repositoryType + ":" + s.Repository + ":" + strings.Join(names, ",")
}

// actionsToScopeNames returns the scope action names that cover act. List alone becomes "pull".
func actionsToScopeNames(act Action) []string {
	var names []string
	for _, a := range scopeActions {
		if act&a.act != 0 {
			names = append(names, a.name)
		}
	}
	return names
}

// widenToScopeActions returns all actions that the scope for act names, so that both forms of a token
// grant the same.
func widenToScopeActions(act Action) (widened Action) {
	for _, name := range actionsToScopeNames(act) {
		widened |= parseScopeAction(name)
	}
	return widened
}

// parseScopeAction returns the actions for a scope action name, or 0 for an unknown name.
func parseScopeAction(name string) Action {
	if name == anyAction {
		return repositoryActions
	}
	for _, a := range scopeActions {
		if a.name == name {
			return a.act
		}
	}
	return 0
}

// grant is the access that a token is limited to.
type grant struct {
	repositories  map[string]Action
	coversCatalog bool
}

// hasAny reports whether g has one of the actions in some repository.
func (g grant) hasAny(actions Action) bool {
	for _, act := range g.repositories {
		if act&actions != 0 {
			return true
		}
	}
	return false
}

// parseScopes parses the scope parameters of a request, each of which may hold several
// space-separated scopes. It skips unknown types, unknown actions and invalid repository names,
// which could never be granted. Too many scopes give ErrUnsupported.
func parseScopes(texts []string) (grant, error) {
	g := grant{repositories: map[string]Action{}}
	n := 0
	for _, text := range texts {
		for one := range strings.FieldsSeq(text) {
			n++
			if n > maxScopes {
				return grant{}, oci.ErrUnsupported.Because("the request asks for more than %d scopes in one token", maxScopes)
			}
			g.addScope(one)
		}
	}
	return g, nil
}

// addScope adds one scope of the form TYPE:NAME:ACTIONS. NAME may contain a colon before a port, but
// is then not a valid repository name here.
func (g *grant) addScope(text string) {
	kind, rest, _ := strings.Cut(text, ":")
	i := strings.LastIndexByte(rest, ':')
	if i < 0 {
		return
	}
	name := rest[:i]
	actions := strings.Split(rest[i+1:], ",")
	class, _, _ := strings.Cut(kind, "(") // "repository(plugin)" is a deprecated synonym of "repository"
	switch {
	case kind == registryType && name == catalogName && slices.Contains(actions, anyAction):
		g.coversCatalog = true
	case class == repositoryType && oci.CheckName(name) == nil:
		for _, action := range actions {
			if act := parseScopeAction(action); act != 0 {
				g.repositories[name] |= act
			}
		}
	}
}
