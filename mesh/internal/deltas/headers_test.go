package deltas

import (
	"net/http"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestResponseNamesOnlyOfferedBases(t *testing.T) {
	layers := []digest.Digest{"a", "b"}
	for _, row := range []struct {
		name           string
		offered        []digest.Digest
		format, base   string // both are empty for the blob itself
		result         string
		wantResult     string
		wantIsRejected bool
	}{
		{name: "one base", offered: layers, format: deltaFormat2.String(), base: `"b"`, result: ResultMade, wantResult: ResultMade},
		{name: "two bases", offered: layers, format: deltaFormat2.String(), base: `"b", "a"`, result: ResultReused, wantResult: ResultReused},
		{name: "the first format", offered: layers, format: deltaOffer, base: `"a"`, wantResult: ResultBroken, wantIsRejected: true},
		{name: "a base twice", offered: layers, format: deltaFormat2.String(), base: `"a","a"`, wantResult: ResultBroken, wantIsRejected: true},
		{name: "another base", offered: layers, format: deltaFormat2.String(), base: `"a","c"`, wantResult: ResultBroken, wantIsRejected: true},
		{name: "an unknown format", offered: layers, format: "vcdiff", base: `"a"`, wantResult: ResultBroken, wantIsRejected: true},
		{name: "withheld bases", offered: layers, format: deltaFormat2.String(), result: ResultNoBase, wantResult: ResultNoBase, wantIsRejected: true},
		{name: "the blob", offered: layers, result: ResultBusy, wantResult: ResultBusy},
		{name: "the blob, from an older node", offered: layers, wantResult: ResultUnsupported},
		{name: "the blob, for the empty base", offered: []digest.Digest{oci.EmptyDeltaBase}, result: ResultBusy, wantResult: ResultNoBase},
	} {
		h := http.Header{}
		h.Set("IM", row.format)
		h.Set("Delta-Base", row.base)
		h.Set(deltaResultHeader, row.result)

		resp, err := Request{bases: row.offered}.ParseResponse(h, row.format != "")
		if resp.Result != row.wantResult || (err != nil) != row.wantIsRejected || resp.IsDelta() != (err == nil && row.format != "") {
			t.Errorf("%s: %+v, %v; want the result %q, and an error: %t", row.name, resp, err, row.wantResult, row.wantIsRejected)
		}
	}
}

func TestResponseTellsWhereItStartsAndWhatItsSenderKnows(t *testing.T) {
	start := deltaOffset{id: "encoding", offset: 7}
	h := http.Header{}
	h.Set("IM", deltaFormat2.String())
	h.Set("Delta-Base", `"a"`)
	h.Set(deltaOffsetHeader, start.String())
	h.Set(formatsHeader, deltaFormatTokens.String())

	resp, err := Request{bases: []digest.Digest{"a"}}.ParseResponse(h, true)
	if resp.offset != start || !resp.offersTokens || err != nil {
		t.Errorf("the response is %+v, %v; want it to start at %v, and to offer tokens", resp, err, start)
	}
}
