package auth

import (
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// MayPullFromFolder reports whether p's account may pull some repository whose first component is folder, or any
// repository if folder is empty.
func (a *Authority) MayPullFromFolder(p Principal, folder string) bool {
	return a.mayActInFolder(p, folder, Pull)
}

// MayPushAnywhere reports whether p's account may push to some repository.
func (a *Authority) MayPushAnywhere(p Principal) bool { return a.mayActInFolder(p, "", Push) }

// mayActInFolder asks Allow about a name for each pattern that grants act, so the order of the rules counts as it does
// for a request.
func (a *Authority) mayActInFolder(p Principal, folder string, act Action) bool {
	s, err := a.currentSnapshot()
	if err != nil {
		return false
	}
	p.token, p.lastDecision = nil, nil // the scope of a token says nothing about its account
	allowsExample := func(pattern string) bool {
		repo, ok := exampleRepository(pattern, folder)
		return ok && a.Allow(p, repo, act) == nil
	}
	if allowsExample("**") || slices.ContainsFunc(s.document.Anonymous.Pull, allowsExample) {
		return true
	}
	if p.Anonymous() {
		return false
	}
	grants := func(r Rule) bool {
		return slices.Contains(r.Allow, act.String()) && slices.ContainsFunc(r.Repositories, allowsExample)
	}
	for _, t := range s.teams {
		if allowsExample(t.record.Folder+"/**") || slices.ContainsFunc(t.record.Rules, grants) {
			return true
		}
	}
	return slices.ContainsFunc(s.document.Rules, grants)
}

// exampleRepository returns a name that matches a pattern and, unless folder is empty, lies below it. Wildcards
// become a word that no rule is likely to name. ok is false if there is no such name.
func exampleRepository(pattern, folder string) (repo string, ok bool) {
	const word = "any0name"
	repo = strings.NewReplacer("**", word+"/"+word, "*", word).Replace(pattern)
	first, _, _ := strings.Cut(pattern, "/")
	_, rest, hasFolder := strings.Cut(repo, "/")
	switch {
	case folder == "":
		return repo, true
	case first == "**":
		return folder + "/" + repo, true
	case folder == "docker.io" && !strings.Contains(rest, "/"): // alpine is stored as library/alpine
		return "", false
	}
	return folder + "/" + rest, hasFolder && oci.MatchTag(first, folder)
}
