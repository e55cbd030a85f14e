package settings_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/settings"
)

// resolveTestPattern knows a mirror of docker.io, and an upstream for all names at quay.io.
func resolveTestPattern(pattern string) (resolved string, isMirrored bool) {
	resolved, isMirrored = map[string]string{
		"docker.io/alpine": "docker.io/library/alpine",
		"docker.io/Alpine": "docker.io/library/alpine",
		"docker.io/broken": "docker.io//broken",
		"docker.io/a*":     "docker.io/library/a*",
		"docker.io/app":    "docker.io/app",
		"quay.io/**":       "**",
		"quay.io/*/app":    "*/app",
	}[pattern]
	if !isMirrored {
		return pattern, false
	}
	return resolved, true
}

// repositoryStore is the store of a mesh whose only repository is app/web.
type repositoryStore struct{ *recordingStore }

func (repositoryStore) ListRepositories(string) ([]string, error) { return []string{"app/web"}, nil }

// collectWarnings returns the warnings that stage adds to the plan of a document.
func collectWarnings(t *testing.T, opts settings.ApplyOptions, stage func(*settings.Plan)) string {
	t.Helper()
	store := newStore()
	d := newTextDocument(store, textSection{name: "a", onStage: stage})
	d.Store = repositoryStore{store}
	_, result, err := d.Apply(t.Context(), []byte("a: x"), opts)
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(result.Warnings, "\n")
}

// hasOnlyWantedWarning reports whether warnings contains want, or both are empty.
func hasOnlyWantedWarning(warnings, want string) bool {
	return (warnings == "") == (want == "") && strings.Contains(warnings, want)
}

func TestResolvingNeverWidensAStoredRule(t *testing.T) {
	for _, tc := range []struct {
		name        string
		resolve     settings.PatternResolver
		pattern     string
		isStored    bool
		want        string
		wantWarning string
	}{
		{"new rule", resolveTestPattern, "docker.io/alpine", false, "docker.io/library/alpine", ""},
		{"wildcard below the folder", resolveTestPattern, "docker.io/a*", false, "docker.io/library/a*", ""},
		{"stored rule", resolveTestPattern, "docker.io/alpine", true, "docker.io/alpine", "pattern docker.io/alpine does not match the mirrored repositories, and is left as it is: write docker.io/library/alpine"},
		{"stored rule in the mesh's names", resolveTestPattern, "team/**", true, "team/**", ""},
		{"all names", resolveTestPattern, "quay.io/**", false, "quay.io/**", "the pattern quay.io/** does not match"},
		{"all folders", resolveTestPattern, "quay.io/*/app", false, "quay.io/*/app", "or write */app to include"},
		{"invalid pattern", resolveTestPattern, "docker.io/Alpine", false, "docker.io/Alpine", ""},
		{"invalid result", resolveTestPattern, "docker.io/broken", false, "docker.io/broken", ""},
		{"no resolver", nil, "docker.io/alpine", false, "docker.io/alpine", ""},
	} {
		given := []string{"other", tc.pattern}
		var got, gotInFolder []string
		warnings := collectWarnings(t, settings.ApplyOptions{}, func(p *settings.Plan) {
			got = tc.resolve.ResolveRule(p, given, tc.isStored)
			gotInFolder = tc.resolve.ResolveFolderRule(p, "team/", given, tc.isStored)
		})

		if want := []string{"other", tc.want}; !slices.Equal(got, want) || !slices.Equal(gotInFolder, want) {
			t.Errorf("%s: the patterns become %q, and %q in a folder; want %q", tc.name, got, gotInFolder, want)
		}
		if given[1] != tc.pattern {
			t.Errorf("%s: the caller's pattern becomes %q, want still %q", tc.name, given[1], tc.pattern)
		}
		if !hasOnlyWantedWarning(warnings, tc.wantWarning) {
			t.Errorf("%s: the warnings are %q, want %q", tc.name, warnings, tc.wantWarning)
		}
	}
}

func TestNearMissRevealsNoRepositoryOutsideTheFolder(t *testing.T) {
	for _, tc := range []struct {
		name                   string
		folder, pattern        string
		isStored, isUnattended bool
		want                   string
	}{
		{name: "new rule", pattern: "app", want: "the pattern app now; for the repositories below it, write app/**"},
		{name: "stored rule", pattern: "app", isStored: true, want: "write app/**"},
		{name: "new rule, unattended", pattern: "app", isUnattended: true, want: "write app/**"},
		{name: "stored rule, unattended", pattern: "app", isStored: true, isUnattended: true},
		{name: "host of this registry", pattern: "example.com/app", want: "leave it out and write app/**"},
		{name: "host of an upstream", pattern: "docker.io/app"},
		{name: "other folder", folder: "team/", pattern: "app"},
		{name: "host in another folder", folder: "team/", pattern: "example.com/app"},
	} {
		resolve := settings.PatternResolver(resolveTestPattern)
		warnings := collectWarnings(t, settings.ApplyOptions{IsUnattended: tc.isUnattended}, func(p *settings.Plan) {
			if tc.folder == "" {
				resolve.ResolveRule(p, []string{tc.pattern}, tc.isStored)
			} else {
				resolve.ResolveFolderRule(p, tc.folder, []string{tc.pattern}, tc.isStored)
			}
		})
		if !hasOnlyWantedWarning(warnings, tc.want) {
			t.Errorf("%s: the warnings for %s are %q, want %q", tc.name, tc.pattern, warnings, tc.want)
		}
	}
}
