package trust

import (
	"bytes"
	"testing"

	"github.com/flotilla-registry/flotilla/metadata"
)

func TestSealedTextNeedsItsSecretAndPurpose(t *testing.T) {
	old := stranger(t, []byte("old"), NewID(), metadata.Cluster{})
	changed := stranger(t, []byte("new"), NewID(), metadata.Cluster{})
	changing, err := New([][]byte{[]byte("new"), []byte("old")}, old.id, old.key)
	if err != nil {
		t.Fatal(err)
	}
	seal := func(by *Trust) []byte {
		sealed, err := by.Seal("login", "password")
		if err != nil {
			t.Fatal(err)
		}
		return sealed
	}
	for name, row := range map[string]struct {
		sealed        []byte
		reader        *Trust
		purpose, want string
		isCurrent     bool
	}{
		"the first secret":  {seal(changing), changed, "login", "password", true},
		"the second secret": {seal(old), changing, "login", "password", false},
		"a retired secret":  {seal(old), changed, "login", "", false},
		"another purpose":   {seal(old), old, "webhook", "", false},
		"truncated":         {[]byte{1}, old, "login", "", false},
	} {
		text, isCurrent, err := row.reader.Unseal(row.purpose, row.sealed)
		if text != row.want || isCurrent != row.isCurrent || (err == nil) != (row.want != "") {
			t.Errorf("%s: got %q, %t, %v", name, text, isCurrent, err)
		}
	}
	if bytes.Equal(seal(old), seal(old)) {
		t.Error("a nonce is used twice")
	}
}
