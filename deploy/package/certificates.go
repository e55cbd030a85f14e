package main

import (
	"bytes"
	"encoding/pem"

	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// caBundlePath is the first place where Go looks for root certificates on Linux. Go also
// reads all other files in that folder, so users can mount a private CA beside the bundle.
const caBundlePath = "etc/ssl/certs/ca-certificates.crt"

// caBundleNotice names the licence and the source of the bundle, as the MPL requires.
const caBundleNotice = `/` + caBundlePath + ` holds the root certificates of Mozilla's NSS trust store,
as the Go module golang.org/x/crypto/x509roots/fallback distributes them.

That file is subject to the terms of the Mozilla Public License, v. 2.0. You can obtain a copy
of the license at https://mozilla.org/MPL/2.0/. Its source is lib/ckfw/builtins/certdata.txt in
NSS, https://hg.mozilla.org/projects/nss.
`

// caBundle returns the public root certificates in PEM. They come from a module that go.mod
// pins, not from the build machine, so that the image is reproducible.
func caBundle() []byte {
	var out bytes.Buffer
	for root := range bundle.Roots() {
		// PEM cannot express a constraint such as a distrust date, so such a root is left out.
		if root.Constraint == nil {
			out.Write(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate}))
		}
	}
	return out.Bytes()
}
