package sealed

import (
	"bytes"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// A backup has the fingerprints, so without a key anybody could test guesses of a password against them.
func TestFingerprintDependsOnItsKey(t *testing.T) {
	if value := []byte("hunter2"); bytes.Equal(fingerprint("a", value), fingerprint("b", value)) {
		t.Error("two keys give one fingerprint")
	}
}

func TestAcceptanceEndsOnlyWarningsOfTheTheft(t *testing.T) {
	record := &theftRecord{Theft: admin.Theft{Accepted: []string{"url", meshSecretKind}}}
	for _, row := range []struct {
		record *theftRecord
		item   admin.OpenSecret
		want   bool
	}{
		{record, admin.OpenSecret{Kind: "url", State: admin.SecretStolen}, true},
		{record, admin.OpenSecret{Kind: "url", State: admin.SecretUnknown}, true},
		{record, admin.OpenSecret{Kind: "url", State: admin.SecretUnreadable}, false},
		{record, admin.OpenSecret{Kind: "url", State: admin.SecretRotating}, false},
		{record, admin.OpenSecret{Kind: meshSecretKind, State: admin.SecretStolen}, false},
		{nil, admin.OpenSecret{Kind: "url", State: admin.SecretUnknown}, false},
	} {
		if got := row.record.accepts(row.item); got != row.want {
			t.Errorf("%+v accepts %+v: %t, want %t", row.record, row.item, got, row.want)
		}
	}
}

func TestSetWithoutItsKeyRecognizesNoText(t *testing.T) {
	set := stolenSet{fingerprints: map[string]bool{string(fingerprint("", []byte("hunter2"))): true}}

	if set.hasText("hunter2") {
		t.Error("a set without its key recognizes a fingerprint that has none, want no match")
	}
}
