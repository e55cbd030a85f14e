package cli

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestPushesDoNotChangeWhatAListMeans(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte(strings.Repeat("QUFB", 11)), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct{ upstream, stored, line, want, warning string }{
		{"docker.io", "", "grafana/grafana:1", "docker.io/grafana/grafana:1", "read as Docker Hub images"},
		{"docker.io", "grafana/own docker.io/grafana/grafana", "grafana/grafana:1", "docker.io/grafana/grafana:1", "read as Docker Hub images"},
		{"docker.io", "nginx/own docker.io/library/nginx", "nginx:1", "docker.io/library/nginx:1", "read as Docker Hub images"},
		{"quay.io", "docker.io/library/nginx", "nginx:1", "docker.io/library/nginx:1", "read as Docker Hub images"},
		{"docker.io", "grafana/own", "grafana/private:1", "grafana/private:1", "write docker.io/"},
		{"docker.io", "nginx docker.io/library/nginx", "nginx:1", "nginx:1", "write docker.io/"},
		{"docker.io", "pos/till", "pos/till:1", "pos/till:1", ""},
		{"quay.io", "", "nginx:1", "nginx:1", ""},
	} {
		mesh := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			var images admin.ImageList
			for repo := range strings.FieldsSeq(row.stored) {
				images.Images = append(images.Images, admin.ImageSummary{Repository: repo})
			}
			if path.Base(r.URL.Path) == "upstreams" {
				json.NewEncoder(w).Encode(map[string]any{"upstreams": []any{map[string]string{"host": row.upstream}}})
			} else {
				json.NewEncoder(w).Encode(images)
			}
		}))
		var warnings strings.Builder
		c := &cobra.Command{}
		c.SetContext(t.Context())
		c.SetErr(&warnings)
		got, err := (&Remote{Server: mesh.URL, SecretFile: secret}).ResolveNames(c, admin.NameList(row.line))
		mesh.Close()
		hasWarning := strings.Contains(warnings.String(), row.warning) && (row.warning != "" || warnings.Len() == 0)
		if err != nil || string(got) != row.want+"\n" || !hasWarning {
			t.Errorf("%+v: got %q, %q, %v", row, got, warnings.String(), err)
		}
	}
}
