package setup

import (
	"path/filepath"
	"strings"
	"testing"
)

func TestReferencesInEveryStyle(t *testing.T) {
	dir := t.TempDir()
	copies := map[string]string{filepath.Join(dir, "ca.crt"): filepath.Join(dir, "copy")}
	for _, row := range []struct{ document, names, redirected string }{
		{"- {caFrom: {file: ca.crt}}", "ca.crt", "- {caFrom: {file: copy}}"},
		{"caFrom:\n  file: './ca.crt'\n", "./ca.crt", "caFrom:\n  file: 'copy'\n"},
		{`{"caFrom": {"file": "` + filepath.Join(dir, "ca.crt") + `"}}`, filepath.Join(dir, "ca.crt"), `{"caFrom": {"file": "copy"}}`},
		{"urlFrom: {env: ca.crt}", "ca.crt", "urlFrom: {env: ca.crt}"},
		{"a: {secretFrom: {file: x}}\nb: {secretFrom: {file: x}}", "x", "a: {secretFrom: {file: x}}\nb: {secretFrom: {file: x}}"},
		{"  # secretFrom: {file: x}", "", "  # secretFrom: {file: x}"},
	} {
		if got := strings.Join(listReferences(row.document), ","); got != row.names {
			t.Errorf("%q refers to %q; want %q", row.document, got, row.names)
		}
		if got := redirectReferences(row.document, dir, copies); got != row.redirected {
			t.Errorf("%q became %q; want %q", row.document, got, row.redirected)
		}
	}
}
