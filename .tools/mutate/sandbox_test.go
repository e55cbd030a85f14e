package main

import (
	"strings"
	"testing"
)

func TestSandboxHasOnlyLoopback(t *testing.T) {
	s, err := newSandbox(t.Context(), ".")
	if err != nil {
		t.Fatal(err)
	}
	defer s.remove()
	if s.launcher == nil {
		t.Skip("this machine cannot make a network")
	}
	links, err := s.newCommand(t.Context(), "ip", "-oneline", "link", "show", "up").Output()
	if err != nil {
		t.Fatal(err)
	}
	if strings.Count(string(links), "\n") != 1 || !strings.Contains(string(links), "LOOPBACK") {
		t.Errorf("the links are:\n%s", links)
	}
}
