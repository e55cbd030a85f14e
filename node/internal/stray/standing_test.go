package stray

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/peer"
)

// Nodes of other versions send and read this JSON.
func TestStandingOnTheWire(t *testing.T) {
	common := fmt.Sprintf(`{"epoch":5,"term":7,"leader":%q,"voters":[%q,%[1]q]`, idOf("c"), idOf("b"))
	for name, row := range map[string]struct {
		caller, request, want string
		failure               int
	}{
		"a member":                  {caller: "c", request: `{}`, want: common + `,"callerAddr":"` + addrOf("c") + `"}`},
		"a member with a host name": {caller: "a", request: `{}`, want: common + `,"callerAddr":"` + addrOf("a") + `"}`},
		"a removed member":          {caller: "r", request: `{}`, want: common + `}`},
		"all members are known":     {caller: "x", request: fmt.Sprintf(`{"members":[%q,%q]}`, idOf("a"), idOf("r")), want: common + `}`},
		"one member is unknown":     {caller: "x", request: fmt.Sprintf(`{"members":[%q,%q]}`, idOf("a"), idOf("x")), want: common + `,"lacksMember":true}`},
		"a malformed request":       {caller: "a", request: `{"members":1}`, failure: http.StatusBadRequest},
		"an oversized request":      {caller: "a", request: strings.Repeat(" ", maxRequestSize-1) + `{}`, failure: http.StatusBadRequest},
	} {
		runCase(t, name, func(t *testing.T) {
			b := newNode(t, "b", view{members: "a b c", removed: "r", voters: "b c", leader: "c"})
			b.peers = listPeers("a")
			b.peers[0].Addr = "a.example:7000"
			b.members[0].Address = "a.example:7000"
			b.start()
			caller := newNode(t, row.caller, view{})
			caller.peers = listPeers("b")
			req := peer.Request{Node: idOf("b"), Path: StandingPath, Body: strings.NewReader(row.request)}
			got, err := peer.Do(t.Context(), caller.newJudge().Client, req)
			if strings.TrimSpace(string(got)) != row.want || peer.StatusCode(err) != row.failure {
				t.Errorf("got %s and %v, want %s", got, err, row.want)
			}
		})
	}
}

func TestStandingIsJSONAndHasNoAddressForAStranger(t *testing.T) {
	b := &testNode{members: listMembers("a b"), peers: listPeers("c")}
	b.peers[0].Addr = "" // like that of the zero member
	judge := &Judge{Catalog: b, Gossip: b}
	handler := judge.StandingHandler(func(*http.Request) string { return idOf("x") }, nil)
	response := httptest.NewRecorder()

	handler(response, httptest.NewRequest(http.MethodPost, StandingPath, strings.NewReader("{}")))

	if mediaType := response.Header().Get("Content-Type"); mediaType != "application/json" || strings.Contains(response.Body.String(), "callerAddr") {
		t.Errorf("a stranger gets %s as %q, want JSON without an address", response.Body, mediaType)
	}
}
