package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// proxied marks a request as one that a proxy has forwarded from another machine.
var proxied = []string{"X-Forwarded-For", "192.0.2.7"}

// wantOpen checks at every node whether other machines may push, and read about the mesh.
func (c *cluster) wantOpen(isOpen bool) {
	c.t.Helper()
	for i := range c.nodes {
		for _, line := range []string{
			"GET /v2/", "GET /v2/_catalog", "POST /v2/app/blobs/uploads/",
			"GET /flotilla/v1/status", "GET /flotilla/v1/space", "GET /flotilla/v1/machines",
		} {
			method, path, _ := strings.Cut(line, " ")
			got, err := c.try(i, method, path, nil, proxied...)
			isRefused := got.status == http.StatusUnauthorized && strings.Contains(string(got.body), "settings set open")
			if err != nil || (isOpen && got.status >= 300) || (!isOpen && !isRefused) {
				c.t.Errorf("%s at node %d: %d %s (%v), want it open: %t", line, i, got.status, got.body, err, isOpen)
			}
		}
	}
}

func TestNewMeshIsOpenOnlyIfTheOperatorSaysSo(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.add(func(cfg *Config) { cfg.Open = true }) // too late: the mesh exists
		c.wantOpen(false)
		c.do(1, http.StatusAccepted, http.MethodPost, "/v2/app/blobs/uploads/", nil)

		c.applyDocument("settings: {open: true}")
		c.wantOpen(true)
		c.applyDocument("settings: {copies: 1}")
		wantText(t, []byte(c.getDocument("?all")), "open: true")

		c.applyDocument("settings: {open: false}")
		c.wantOpen(false)
	})
}

func TestFlagOpensANewMesh(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.Open = true })
		c.add(func(cfg *Config) { cfg.Open = false })
		c.wantOpen(true)
	})
}

func TestOpenMeshPublishesNoPrivateUpstream(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const private = "upstreams: [{host: a.example, offline: true, username: ann, password: secret%s}]"
		c := newCluster(t, 1, func(cfg *Config) { cfg.Open = true })
		wantRefused := func(document string) {
			t.Helper()
			got := c.operate(0, http.StatusBadRequest, http.MethodPut, "policy", []byte(document)...)
			wantText(t, got.body, "the setting open opens all of a.example")
		}

		wantRefused(fmt.Sprintf(private, ""))
		c.applyDocument("settings: {open: false}\n" + fmt.Sprintf(private, ""))
		wantRefused("settings: {open: true}")
		c.applyDocument("settings: {open: true}\n" + fmt.Sprintf(private, `, allow: ["**"]`))
	})
}
