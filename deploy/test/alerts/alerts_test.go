package alerts

import (
	"os"
	"path"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/flotilla-registry/flotilla/internal/test/reference"
)

// alertRule has the fields of a Prometheus rule that the manual shows.
type alertRule struct {
	Alert       string
	For         string
	Labels      struct{ Severity string }
	Annotations struct {
		Summary string
		Remedy  string
		Manual  string // path of a page from the root of the repository, with an optional anchor
	}
}

var (
	labelTemplate = regexp.MustCompile(`\{\{ \$labels\.(\w+) \}\}`)
	valueTemplate = regexp.MustCompile(`\{\{ \$value[^}]*\}\}`)
)

// formatAnnotation returns Markdown with placeholders for the templates, and code spans for the quoted commands.
func formatAnnotation(text string) string {
	text = labelTemplate.ReplaceAllString(text, "*$1*")
	text = valueTemplate.ReplaceAllString(text, "*N*")
	return strings.ReplaceAll(text, `"`, "`")
}

func formatAlert(rule alertRule) string {
	remedy := formatAnnotation(rule.Annotations.Remedy)
	if manual := rule.Annotations.Manual; manual != "" {
		page, _, _ := strings.Cut(manual, "#")
		target := strings.Replace("../../"+manual, "../docs/", "", 1)
		remedy += " See [" + path.Base(page) + "](" + target + ")."
	}
	return reference.Row(reference.Code(rule.Alert), rule.Labels.Severity, rule.For, formatAnnotation(rule.Annotations.Summary), remedy)
}

func TestReferenceOfAlerts(t *testing.T) {
	text, err := os.ReadFile("../../helm/monitoring/alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var file struct{ Groups []struct{ Rules []alertRule } }
	if err := yaml.Unmarshal(text, &file); err != nil {
		t.Fatal(err)
	}
	var table strings.Builder
	table.WriteString(reference.Header("alert", "severity", "after", "summary", "remedy"))
	for _, group := range file.Groups {
		for _, rule := range group.Rules {
			if rule.Annotations.Remedy == "" {
				t.Errorf("the alert %s has no remedy", rule.Alert)
			}
			table.WriteString(formatAlert(rule))
		}
	}
	reference.Check(t, "../../../docs/reference/alerts.md", table.String())
}
