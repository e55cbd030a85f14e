package archive

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"unicode"

	"github.com/minio/minio-go/v7/pkg/encrypt"
)

// Encryption asks a bucket's server to encrypt each new object. The zero value leaves that to the bucket's default.
type Encryption struct {
	Algorithm string // the value of x-amz-server-side-encryption
	KeyID     string // of a key in KMS; "" for the server's default
}

// Type implements encrypt.ServerSide.
func (e Encryption) Type() encrypt.Type {
	if e.Algorithm == "aws:kms" || e.Algorithm == "aws:kms:dsse" {
		return encrypt.KMS
	}
	return encrypt.S3
}

// Marshal implements encrypt.ServerSide.
func (e Encryption) Marshal(header http.Header) {
	if e.Algorithm != "" {
		header.Set(encrypt.SseGenericHeader, e.Algorithm)
	}
	if e.KeyID != "" {
		header.Set(encrypt.SseKmsKeyID, e.KeyID)
	}
}

func (e Encryption) validate() error {
	switch {
	case strings.ContainsFunc(e.KeyID, unicode.IsSpace):
		return errors.New("--s3-encryption-key-id contains a space or a line break: remove that")
	case e.Type() == encrypt.KMS:
		return nil
	case e.Algorithm != "" && e.Algorithm != "AES256":
		return fmt.Errorf("--s3-encryption %q: must be AES256, aws:kms or aws:kms:dsse", e.Algorithm)
	case e.KeyID != "":
		return errors.New("--s3-encryption-key-id needs --s3-encryption aws:kms")
	}
	return nil
}

// isEncryptionIgnored reports whether the server has stored an object without confirming the requested encryption.
func isEncryptionIgnored(req *http.Request, resp *http.Response) bool {
	isStored := req.Method == http.MethodPut && resp.StatusCode == http.StatusOK
	isRequested := req.Header.Get(encrypt.SseGenericHeader) != ""
	return isStored && isRequested && resp.Header.Get(encrypt.SseGenericHeader) == ""
}
