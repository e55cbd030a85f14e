package archive

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/xml"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"
)

var errWebPage = errors.New("the server answered with a web page")

var errBare404 = errors.New("the server answered 404, but not as an S3 server does")

// isBare404 reports whether the library has made up the code NoSuchKey, as it does for the 404 of any web server or proxy.
func isBare404(err error) bool {
	response := responseOf(err)
	return response.Code == minio.NoSuchKey && response.XMLName.Local == ""
}

// requestError is a failed request to a bucket, which says nothing about the files in it. It does not wrap its
// cause, so that a broken connection cannot pass for a truncated or absent file.
type requestError struct {
	text      string
	mayBeFull bool // a write has failed; full servers answer with 400, 403, 500 or 507, or close the connection
}

// Error implements error.
func (e requestError) Error() string { return e.text }

func newUnknownSizeError(store Store, name string) error {
	return requestError{text: fmt.Sprintf("read %s/%s: the server does not state the size: let any proxy before it pass on Content-Length", store, name)}
}

func mayBeFull(err error) bool {
	failure, _ := errors.AsType[requestError](err)
	return failure.mayBeFull
}

// responseOf returns the server's answer in err, or the zero value. The library's function does not unwrap errors.
func responseOf(err error) minio.ErrorResponse {
	response, _ := errors.AsType[minio.ErrorResponse](err)
	return response
}

// explainError returns nil for nil, and otherwise a requestError with advice.
func (s *bucketStore) explainError(verb, name string, err error) error {
	if err == nil {
		return nil
	}
	terms := s.messageTerms()
	reason := describeFailure(err)
	if outage, isOutage := errors.AsType[outageError](err); isOutage && terms.timeoutFlag != "" {
		reason = fmt.Sprintf("gave up after %v (%s): %s", outage.timeout, terms.timeoutFlag, reason)
	}

	fallback := "check the server at " + s.client.EndpointURL().Host
	if s.isConfigured && verb == "write" { // a full SeaweedFS also just stops answering
		fallback += "; if it is full, free space with " + terms.spaceRemedy
	}
	advice := cmp.Or(suggestRemedy(verb, name, err, terms), fallback+terms.repeatAdvice)
	return requestError{
		text:      fmt.Sprintf("%s %s/%s: %s; %s", verb, s, name, reason, advice),
		mayBeFull: verb == "write" && !errors.Is(err, context.Canceled),
	}
}

func (s *bucketStore) warnOfOutage(cause error) {
	s.warn(fmt.Sprintf("a request to %s fails, and is repeated for up to %v: %s", s, s.retry.timeout, describeFailure(cause)))
}

func describeFailure(err error) string {
	if response := responseOf(err); response.StatusCode != 0 {
		return fmt.Sprintf("the server answered %d %.300q", response.StatusCode, response.Code+": "+response.Error())
	}
	return err.Error()
}

func suggestRemedy(verb, name string, err error, terms messageTerms) string {
	response := responseOf(err)
	isForbidden := response.StatusCode == http.StatusForbidden || response.StatusCode == http.StatusUnauthorized
	keyFailure, lacksKey := errors.AsType[keyError](err)
	switch code := response.Code; {
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return "name the server's certificate authority in AWS_CA_BUNDLE"
	case errors.Is(err, context.Canceled):
		return "repeat the command"
	case lacksKey:
		return keyFailure.suggestRemedy(terms)
	case errors.Is(err, errWebPage), errors.As(err, new(*xml.SyntaxError)):
		return "check that " + terms.endpoint + " names the server's S3 port, and not its web console"
	case errors.Is(err, errBare404):
		return "check " + terms.endpoint + ", and the routes of any proxy before the server"
	case isBucketFull(response):
		return "the bucket is full: raise its quota, or free space with " + terms.spaceRemedy + terms.repeatAdvice
	case verb == "write" && (response.StatusCode == http.StatusInternalServerError || code == "IncompleteBody"): // a full SeaweedFS or MinIO
		return "check the server's log, and whether the bucket or its disks are full; if so, free space with " + terms.spaceRemedy + terms.repeatAdvice
	case code == "SlowDownRead" && name == markerFile: // MinIO's answer for a damaged file
		return "check the server's disks; if only this file is damaged, delete it, and " + terms.markerWriter + " writes it again"
	case code == minio.NoSuchBucket:
		return "create the bucket, or check its name and " + terms.endpoint
	case code == "RequestTimeTooSkewed":
		return "correct this machine's clock"
	case code == "ExpiredToken":
		return "get a new AWS_SESSION_TOKEN that lasts for the whole command"
	case code == "InvalidObjectState":
		return "restore the object from its archive storage class"
	case code == minio.AuthorizationHeaderMalformed, response.StatusCode == http.StatusMovedPermanently:
		return "set " + terms.region + " to the bucket's region"
	case code == minio.InvalidAccessKeyID, code == minio.SignatureDoesNotMatch:
		return "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
	case mentionsAny(response, "virtual host", "virtualhost", "virtual-host", "pathstyle", "path-style", "path style", "secondleveldomain"):
		return "the server wants the bucket in the host name: add " + terms.virtualStyle
	case mentionsAny(response, "retention policy", "retentionpolicy", "object lock", "objectlock", "worm protected"):
		return "the bucket's retention protects the object: " + suggestExemption(name, terms)
	case verb == "write" && isAboutEncryption(response):
		return "check --s3-encryption and --s3-encryption-key-id, that the server supports them, and the permissions kms:GenerateDataKey and kms:Decrypt"
	case isAboutEncryption(response):
		return "check that the object's key in KMS is enabled, and the permission kms:Decrypt"
	case verb == "write" && isForbidden: // the same key has just read the directory
		return "check the permissions and quota of the bucket, and whether its policy demands --s3-encryption or a certain --s3-encryption-key-id"
	case verb == "delete" && isForbidden: // the same key has just written the lock
		return "the bucket's retention or the key's permissions forbid this: allow s3:DeleteObject, and " + suggestExemption(name, terms)
	case isForbidden:
		return "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, the permissions and quota of the bucket, and whether the server needs " + terms.virtualStyle
	}
	return ""
}

func suggestExemption(name string, terms messageTerms) string {
	if strings.HasPrefix(name, locksDir+"/") {
		return locksDir + "/ must be exempt from retention, because each " + terms.operation + " deletes its lock there"
	}
	return "retention must end before a " + terms.operation + " deletes the object; versioning with Object Lock protects backups without refusing that"
}

func isBucketFull(response minio.ErrorResponse) bool {
	return response.StatusCode == http.StatusInsufficientStorage || strings.Contains(response.Code, "Quota") ||
		mentionsAny(response, "quota is reached", "quota exceeded", "cap exceeded")
}

// encryptionTerms avoids the bare words "kms" and "encryption", because a message may quote the name of a bucket or a role.
var encryptionTerms = regexp.MustCompile(`(?i)\bkms[.: ]|server.side.encryption`)

func isAboutEncryption(response minio.ErrorResponse) bool {
	return encryptionTerms.MatchString(response.Code + " " + response.Message)
}

// mentionsAny reports whether a refusal has one of the lower-case terms. Servers do not agree on codes for these causes.
func mentionsAny(response minio.ErrorResponse, terms ...string) bool {
	text := strings.ToLower(response.Code + " " + response.Message)
	isRefusal := response.StatusCode/100 == 4
	return isRefusal && slices.ContainsFunc(terms, func(term string) bool { return strings.Contains(text, term) })
}
