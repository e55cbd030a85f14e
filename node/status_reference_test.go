package node

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/reference"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

func TestReferenceOfWarnings(t *testing.T) {
	t.Parallel()
	var rows []string
	for _, k := range health.Kinds {
		rows = append(rows, reference.Row(reference.Code(string(k.Code)), k.Severity, k.Scope, reference.Text(k.Summary), reference.Text(k.Remedy())))
	}
	slices.Sort(rows)
	reference.Check(t, "../docs/reference/warnings.md", reference.Header("code", "severity", "scope", "summary", "remedy")+strings.Join(rows, ""))
}

func TestReferenceOfMetrics(t *testing.T) {
	t.Parallel()
	metrics := findDeclaredMetrics(t)
	table := reference.Header("metric", "type", "labels", "meaning")
	for _, name := range slices.Sorted(maps.Keys(metrics)) {
		m := metrics[name]
		table += reference.Row(reference.Code(name), m.kind, reference.Code(m.labels...), reference.Text(m.help))
	}
	reference.Check(t, "../docs/reference/metrics.md", table)
}

// checkMetricsAreListed compares what a running node exports with what findDeclaredMetrics reads from the source.
func checkMetricsAreListed(t *testing.T, n *Node) {
	t.Helper()
	declared, response := findDeclaredMetrics(t), httptest.NewRecorder()
	n.metrics.handler().ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	families := regexp.MustCompile(`(?m)^# HELP (flotilla_\w+) (.*)\n# TYPE \w+ (\w+)\n(.*)`).FindAllStringSubmatch(response.Body.String(), -1)
	if len(families) == 0 {
		t.Errorf("no metrics in %s", response.Body)
	}
	for _, family := range families {
		name, help, kind, series := family[1], family[2], family[3], family[4]
		m := declared[name]
		lacksLabel := slices.ContainsFunc(m.labels, func(l string) bool { return !strings.Contains(series, l+`="`) })
		if m.help != help || m.kind != kind || lacksLabel {
			t.Errorf("the reference has %+v for\n%s", m, family[0])
		}
	}
}

type declaredMetric struct {
	kind, help string
	labels     []string
}

// metricDeclarers are the functions that declare a metric. Their arguments begin with its name and help text.
var metricDeclarers = map[string]struct {
	kind       string
	firstLabel int
}{
	"count": {"counter", 3}, "gauge": {"gauge", 3},
	"newCounters": {"counter", 2}, "newHistogram": {"histogram", 3}, "newHistograms": {"histogram", 3},
}

// undeclaredMetric matches the selectors by which code could export a metric without calling a declarer.
var undeclaredMetric = regexp.MustCompile(`^(prometheus\.(Must)?New(Desc|Const|Counter|Gauge|Histogram|Summary|Untyped).*|.*\.(emit|gauge))$`)

// findDeclaredMetrics reads the source of this package, the only one that may import Prometheus.
func findDeclaredMetrics(t *testing.T) map[string]declaredMetric {
	t.Helper()
	metrics, positions := map[string]declaredMetric{}, token.NewFileSet()
	literal := func(e ast.Expr) string {
		if l, ok := e.(*ast.CompositeLit); ok && len(l.Elts) > 0 { // label{"name", value}
			e = l.Elts[0]
		}
		if l, ok := e.(*ast.BasicLit); ok {
			if text, err := strconv.Unquote(l.Value); err == nil {
				return text
			}
		}
		t.Fatalf("%s: the name, help text and label names of a metric must be literals", positions.Position(e.Pos()))
		return ""
	}
	visit := func(syntax ast.Node) bool {
		switch syntax := syntax.(type) {
		case *ast.FuncDecl:
			return syntax.Name.Name != "flush" // upstreamSeries passes on what its count and gauge have gathered
		case *ast.SelectorExpr:
			if undeclaredMetric.MatchString(lastName(syntax.X) + "." + syntax.Sel.Name) {
				t.Errorf("%s: declare the metric as metrics_declare.go says", positions.Position(syntax.Pos()))
			}
		case *ast.CallExpr:
			declarer, ok := metricDeclarers[lastName(syntax.Fun)]
			if !ok || len(syntax.Args) < declarer.firstLabel {
				return true
			}
			m := declaredMetric{kind: declarer.kind, help: literal(syntax.Args[1])}
			for _, arg := range syntax.Args[declarer.firstLabel:] {
				m.labels = append(m.labels, literal(arg))
			}
			metrics[metricPrefix+literal(syntax.Args[0])] = m
			return false
		}
		return true
	}
	files, _ := filepath.Glob("*.go") // the pattern is valid
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") || name == "metrics_declare.go" {
			continue
		}
		file, err := parser.ParseFile(positions, name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, visit)
	}
	return metrics
}

// lastName returns b for the expressions b and a.b, and "" for all others.
func lastName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	}
	return ""
}
