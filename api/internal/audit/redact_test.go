package audit

import (
	"strconv"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestEachFieldShowsOnlyItsOwnKindOfValue(t *testing.T) {
	const certificate, keySet, trustedRoot = `-----BEGIN CERTIFICATE-----`, `{"kty":"EC"}`, `application/vnd.dev.sigstore.trustedroot+json`
	fingerprintOf := func(text string) string { return admin.ShortDigest(digest.FromString(text)) }
	for _, c := range []struct{ field, value, want string }{
		{field: "ca", value: strconv.Quote(certificate), want: fingerprintOf(certificate)},
		{field: "jwks", value: strconv.Quote(keySet), want: fingerprintOf(keySet)},
		{field: "trustedRoot", value: strconv.Quote(trustedRoot), want: fingerprintOf(trustedRoot)},
		{field: "url", value: `"hunter2"`, want: Hidden},
		{field: "token", value: strconv.Quote(certificate), want: Hidden},
		{field: "token", value: `"s3://hunter2"`, want: Hidden},
		{field: "token", value: `"https://hunter2"`, want: Hidden},
		{field: "token", value: `[1,2]`, want: Hidden},
		{field: "token", value: `"2026-12-18T17:00:00Z"`, want: "2026-12-18T17:00:00Z"},
		{field: "token", value: `""`, want: `""`},
		{field: "token", value: `60`, want: "60"},
		{field: "every", value: `true`, want: "true"},
		{field: "rules", value: `null`, want: "null"},
		{field: "rules", value: `{"0123":"hunter2"}`, want: `{"(hidden)":"(hidden)"}`},
		{field: "rules", value: `{"name":`, want: Hidden},
		{field: "tags", value: `["a",`, want: Hidden},
		{field: "tags", value: `["<a&b>"]`, want: `["<a&b>"]`},
	} {
		if got := formatValue([]byte(c.value), treatmentOf(c.field)); got != c.want {
			t.Errorf("%s in the field %s is shown as %s, want %s", c.value, c.field, got, c.want)
		}
	}
}

func TestNullIsNoEmptyList(t *testing.T) {
	for value, want := range map[string]bool{`[]`: true, `null`: false} {
		if _, got := decodeList([]byte(value)); got != want {
			t.Errorf("%s is a list: %t, want %t", value, got, want)
		}
	}
}
