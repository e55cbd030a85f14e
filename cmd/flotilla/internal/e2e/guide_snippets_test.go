package e2e

import (
	"cmp"
	"context"
	"crypto/rsa"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/sigstoretest"
	"github.com/flotilla-registry/flotilla/node"
)

// additionComment begins a snippet that the reader adds to the mesh's document. Any other is applied as it stands.
var additionComment = regexp.MustCompile(`^# Add to the file from: flotilla (get.*) >mesh.yaml\n`)

// listGuideSnippets returns the YAML blocks that have only fields of the configuration document, by page and number.
func listGuideSnippets(t *testing.T) map[string]string {
	fields := listDocumentFields(t)
	top, _ := filepath.Glob("../../../../docs/guides/*.md")
	nested, _ := filepath.Glob("../../../../docs/guides/*/*.md")
	snippets := map[string]string{}
	for _, page := range append(top, nested...) {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for i, block := range regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllStringSubmatch(string(text), -1) {
			var sections map[string]yaml.Node
			isDocument := !strings.HasPrefix(block[1], "# Values of the chart") && yaml.Unmarshal([]byte(block[1]), &sections) == nil
			for name := range sections {
				isDocument = isDocument && slices.Contains(fields, name)
			}
			if isDocument || additionComment.MatchString(block[1]) {
				snippets[fmt.Sprint(filepath.Base(page), "#", i+1)] = block[1]
			}
		}
	}
	return snippets
}

// mergeYAML adds to a mapping or a list as a reader would. New entries come first, where a rule can hide the others.
func mergeYAML(into, addition *yaml.Node) {
	switch into.Kind {
	case yaml.DocumentNode:
		mergeYAML(into.Content[0], addition.Content[0])
	case yaml.SequenceNode:
		into.Content = append(addition.Content, into.Content...)
	case yaml.MappingNode:
		values := map[string]*yaml.Node{}
		for pair := range slices.Chunk(into.Content, 2) {
			values[pair[0].Value] = pair[1]
		}
		for pair := range slices.Chunk(addition.Content, 2) {
			if value := values[pair[0].Value]; value != nil {
				mergeYAML(value, pair[1])
			} else {
				into.Content = append(into.Content, pair...)
			}
		}
	default:
		*into = *addition
	}
}

func addSnippet(t *testing.T, document, snippet string) string {
	var into, addition yaml.Node
	if err := errors.Join(yaml.Unmarshal([]byte(document), &into), yaml.Unmarshal([]byte(snippet), &addition)); err != nil {
		t.Fatal(err)
	}
	mergeYAML(&into, &addition)
	merged, err := yaml.Marshal(&into)
	if err != nil {
		t.Fatal(err)
	}
	return string(merged)
}

// localizeSnippet points the URLs of a snippet at server, and its file names at files of the right kind.
func (n *operatedNode) localizeSnippet(snippet string, server *httptest.Server) string {
	certificate := server.Certificate()
	modulus := base64.RawURLEncoding.EncodeToString(certificate.PublicKey.(*rsa.PublicKey).N.Bytes())
	contents := map[string]string{
		".crt":   string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Raw})),
		".pub":   string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: certificate.RawSubjectPublicKeyInfo})),
		".jsonl": sigstoretest.New().TrustedRoot(),
		".jwks":  `{"keys":[{"kty":"RSA","kid":"1","e":"AQAB","n":"` + modulus + `"}]}`,
	}
	snippet = regexp.MustCompile(`https?://[\w.:-]+`).ReplaceAllString(snippet, server.URL)
	return regexp.MustCompile(`\{file: [^}]+`).ReplaceAllStringFunc(snippet, func(reference string) string {
		return "{file: " + n.saveFile(cmp.Or(contents[filepath.Ext(reference)], "a secret that is long enough"))
	})
}

// emptyBucket has no marker, so a node asks it for no blob.
type emptyBucket struct{ node.BucketReader }

func openEmptyBucket(admin.Bucket) (node.BucketReader, error) { return emptyBucket{}, nil }

func (emptyBucket) ReadOwner(context.Context) (string, bool, error) { return "", false, fs.ErrNotExist }

func TestGuideSnippetsLeaveCIAbleToPush(t *testing.T) {
	t.Parallel()
	guide, err := os.ReadFile("../../../../docs/guides/datacenters.md")
	policy := regexp.MustCompile(`(?s)<<END\n(rules:.*?)END`).FindSubmatch(guide)
	snippets := listGuideSnippets(t)
	if err != nil || policy == nil || len(snippets) < 25 {
		t.Fatalf("the guides have %d snippets, and the policy %q: %v", len(snippets), policy, err)
	}
	server := httptest.NewTLSServer(http.NotFoundHandler())
	t.Cleanup(server.Close)
	for name, snippet := range snippets {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := startOperatedNode(t, node.Config{Name: "a", NewBucketReader: openEmptyBucket})
			n.run("user add ann --admin --password-stdin")
			secret := strings.TrimSpace(n.run("robot add ci --expires 365d").stdout)
			n.run("apply -f " + n.saveFile(string(policy[1])))
			document := n.localizeSnippet(snippet, server)
			if comment := additionComment.FindStringSubmatch(snippet); comment != nil {
				document = addSnippet(t, n.run(comment[1]).stdout, document)
			}
			if got := n.run("apply -f " + n.saveFile(document)); !strings.Contains(got.stdout, "+ ") {
				t.Errorf("the snippet adds nothing: %+v", got)
			}
			pushImage(t, "ci:"+secret+"@"+n.cfg.Listen, "team/app", "v1", 100)
		})
	}
}
