package oci

import "strings"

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
