package client

import "testing"

func TestDocumentRevision(t *testing.T) {
	for document, want := range map[string]string{
		"# revision \"7-abc\"\nrules: []\n":           `"7-abc"`,
		"---\r\n# mine\r\n# revision \"7\"\r\n{}\r\n": `"7"`,
		"rules: []\n# revision \"7\"\n":               "",
	} {
		if got := documentRevision([]byte(document)); got != want {
			t.Errorf("%q: revision %s, want %s", document, got, want)
		}
	}
}
