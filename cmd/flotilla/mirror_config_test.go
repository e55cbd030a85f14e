package main

import (
	"errors"
	"fmt"
	"net/url"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func nodeURLs(t testing.TB, texts ...string) (all []*url.URL) {
	t.Helper()
	for _, text := range texts {
		u, err := parseNodeURL(text)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, u)
	}
	return all
}

func TestMirrorConfigRefusals(t *testing.T) {
	for _, text := range []string{"https://a.example/v2/", "https://ann:x@a.example", "ftp://a.example", "https://", "https://a.example?x", "a b"} {
		if u, err := parseNodeURL(text); err == nil {
			t.Errorf("%q is the URL of a node: %v", text, u)
		}
	}
	for _, host := range []string{"", "..", "docker.io/library", "a/../b", "Docker.io", "a\nb", "a.example:port"} {
		if registryHost.MatchString(host) {
			t.Errorf("%q is the host of a registry", host)
		}
	}
	both := mirrorConfig{write: true, remove: true, root: t.TempDir()}
	var usage usageError
	if err := both.run(mirrorConfigCommand(), "podman"); !errors.As(err, &usage) {
		t.Errorf("--write with --remove: %v, want an error in the command line", err)
	}
}

func TestNearNodes(t *testing.T) {
	s := admin.Status{Node: admin.NodeStatus{ID: "2", Name: "b", Zone: "ship"}}
	for i, m := range []admin.MemberStatus{
		{Name: "a", Zone: "ship"}, {Name: "b", Zone: "ship"}, {Name: "c", Zone: "port"}, {Name: "d", Zone: "ship"},
		{Name: "e", Zone: "ship"}, {Name: "f", Zone: "ship"},
	} {
		m.ID, m.State, m.Standing, m.Address = fmt.Sprint(i+1), "up", "in", m.Name+".example:5001"
		if m.Name == "d" {
			m.Standing = "draining"
		}
		s.Members = append(s.Members, m)
	}
	for server, want := range map[string]string{
		"https://b.example:5000": "[https://b.example:5000 https://e.example:5000 https://f.example:5000]",
		"http://127.0.0.1:5000":  "[http://127.0.0.1:5000 http://e.example:5000 http://f.example:5000]",
	} {
		if got := selectMirrorNodes(nodeURLs(t, server)[0], s, false); fmt.Sprint(got) != want {
			t.Errorf("%s: %v, want %s", server, got, want)
		}
	}
	if got := selectMirrorNodes(nodeURLs(t, "http://127.0.0.1:5000")[0], s, true); fmt.Sprint(got) != "[http://b.example:5000 http://e.example:5000 http://f.example:5000]" {
		t.Errorf("for clients elsewhere: %v", got)
	}
}
