package oci

import (
	"errors"
	"strings"

	"github.com/opencontainers/go-digest"
)

// blockedPhrase is part of the protocol: meshes that mirror this one recognize a block by it.
const blockedPhrase = " is blocked: "

// NewBlockedError returns the refusal of a blocked manifest.
func NewBlockedError(d digest.Digest, reason string) *Error {
	return ErrDenied.Because("image %s%s%s", d, blockedPhrase, reason)
}

// ParseBlockedMessage returns the arguments of NewBlockedError from a text that ends with its message, or no digest.
func ParseBlockedMessage(text string) (d digest.Digest, reason string) {
	before, reason, isFound := strings.Cut(text, blockedPhrase)
	d, err := ParseDigest(before[strings.LastIndexByte(before, ' ')+1:])
	if !isFound || err != nil {
		return "", ""
	}
	return d, reason
}

// IsBlocked reports whether err is the refusal of a blocked image, by this mesh or by another.
func IsBlocked(err error) bool {
	if !errors.Is(err, ErrDenied) {
		return false
	}
	d, _ := ParseBlockedMessage(err.Error())
	return d != ""
}
