package e2e

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// listDocumentFields returns the top-level fields of the configuration document.
func listDocumentFields(t *testing.T) []string {
	var schema struct{ Properties map[string]json.RawMessage }
	if err := json.Unmarshal([]byte(runArguments(t, nil, []string{"schema"}).stdout), &schema); err != nil {
		t.Fatal(err)
	}
	delete(schema.Properties, "$schema")
	return slices.Sorted(maps.Keys(schema.Properties))
}

func TestHelpOfApplyNamesEverySection(t *testing.T) {
	t.Parallel()
	introduction, _, _ := strings.Cut(runArguments(t, nil, []string{"apply", "--help"}).stdout, "A section that is present")
	for _, field := range listDocumentFields(t) {
		if !strings.Contains(introduction, field) {
			t.Errorf("the help lacks %s", field)
		}
	}
}

func TestHelpListsConnectionFlagsApart(t *testing.T) {
	t.Parallel()
	own, connection, _ := strings.Cut(runArguments(t, nil, []string{"pin", "add", "--help"}).stdout, "Connection flags:")
	for _, text := range []string{"--server", "FLOTILLA_SERVER", "--secret-file", "FLOTILLA_SECRET_FILE", "--ca", "FLOTILLA_CA", "--plaintext", "--insecure-tls"} {
		if strings.Contains(own, text) || !strings.Contains(connection, text) {
			t.Errorf("%s is not listed apart", text)
		}
	}
}

func TestHelpShowsSwitchesWithoutValues(t *testing.T) {
	t.Parallel()
	for _, typed := range []string{"--help", "pin add --help", "serve -h", "help status", "edge"} {
		help := runArguments(t, nil, strings.Fields(typed)).stdout
		if !strings.Contains(help, "--help ") || strings.Contains(help, "[=true|false]") {
			t.Errorf("%s prints:\n%s", typed, help)
		}
	}
}

func TestWordsOfTheManualSuggestTheirCommands(t *testing.T) {
	t.Parallel()
	for typed, meant := range map[string]string{
		"promote": "tag", "sites": "edge list", "site add": "edge", "recall": "block add --rollback", "settings get": "settings", "mirror add": "upstream add",
		"retention add": "apply", "mirror add docker.io --url x": "upstream add", "recall app --reason x": "block add --rollback",
	} {
		if got := runArguments(t, nil, strings.Fields(typed)); got.code != commands.ExitUsage || !strings.Contains(got.stderr, `"flotilla `+meant+`"?`) {
			t.Errorf("%s: %+v", typed, got)
		}
	}
}

func TestHelpBeginsWithFirstSteps(t *testing.T) {
	t.Parallel()
	introduction, _, _ := strings.Cut(runArguments(t, nil, []string{"--help"}).stdout, "Usage:")
	if strings.Count(introduction, "\n  flotilla ") != 3 || !strings.Contains(introduction, "docs/README.md") {
		t.Errorf("want three commands and the manual:\n%s", introduction)
	}
}

func TestHelpOfServeGroupsEveryFlag(t *testing.T) {
	t.Parallel()
	_, others, _ := strings.Cut(runArguments(t, nil, []string{"serve", "--help"}).stdout, "Other flags:\n")
	if strings.Count(others, "\n") != 1 || !strings.Contains(others, "--help") {
		t.Errorf("want only --help outside the groups:\n%s", others)
	}
}
