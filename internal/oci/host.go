package oci

import (
	"net"
	"strings"
)

// EscapeHost returns a registry's host as the first component of a repository name, which has neither capitals nor colons.
func EscapeHost(host string) string { return strings.ReplaceAll(strings.ToLower(host), ":", "_") }

// EscapeHostIn applies EscapeHost to the first component of a name or a pattern that has several.
func EscapeHostIn(name string) string {
	host, rest, hasFolder := strings.Cut(name, "/")
	if !hasFolder {
		return name
	}
	return EscapeHost(host) + "/" + rest
}

// IsLoopbackHost reports whether a host, without a port or brackets, is "localhost" or a loopback address. It looks up no name.
func IsLoopbackHost(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }
