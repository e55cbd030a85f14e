package archive

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

const (
	bucketScheme    = "s3://"
	defaultEndpoint = "https://s3.amazonaws.com"
)

// BucketOptions holds what NewBucketStore does not read from the AWS_* variables.
type BucketOptions struct {
	Transport http.RoundTripper
	// MetadataTransport reaches the metadata service of an instance or a container. With nil, that is never asked.
	MetadataTransport http.RoundTripper
	// Timeout is how long a request is repeated while it fails or makes no progress.
	Timeout time.Duration
	// URLStyle says where requests name the bucket: "path", "virtual" for the host name, or "auto".
	URLStyle   string
	Encryption Encryption
	Warn       func(text string)
}

// IsBucketURL reports whether location is meant for NewBucketStore.
func IsBucketURL(location string) bool { return strings.HasPrefix(location, bucketScheme) }

// NewBucketStore returns the Store for s3://BUCKET/PREFIX. It sends no request.
func NewBucketStore(location string, o BucketOptions) (Store, error) {
	bucket, prefix, err := parseBucketURL(location)
	if err != nil {
		return nil, err
	}
	if err := o.Encryption.validate(); err != nil {
		return nil, err
	}
	if err := checkVariables(); err != nil {
		return nil, err
	}
	endpoint, err := readEndpoint()
	if err != nil {
		return nil, err
	}
	lookup, err := parseURLStyle(o.URLStyle, endpoint)
	if err != nil {
		return nil, err
	}
	s := &bucketStore{bucket: bucket, prefix: prefix, encryption: o.Encryption, warn: o.Warn, budget: newTransferBudget(bucketTransfers)}
	s.retry = newRetryRule(o.Timeout, s.warnOfOutage)
	region := cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION"))
	provider, err := selectCredentials(region, o, s.retry)
	if err != nil {
		return nil, err
	}
	s.client, err = minio.NewCore(endpoint.Host, &minio.Options{
		Creds: credentials.New(provider), Secure: endpoint.Scheme == "https", Region: region, BucketLookup: lookup,
		Transport:  bucketTransport{o.Transport, s},
		MaxRetries: 1, // the library counts attempts, and s.retry makes all further ones
	})
	if err != nil {
		return nil, fmt.Errorf("AWS_ENDPOINT_URL: %w", err)
	}
	if readEndpointVariable() != "" && !strings.Contains(endpoint.Host, "dualstack") {
		// The library would replace Amazon's endpoint with its dual-stack one, which a private network may not reach.
		s.client.SetS3EnableDualstack(false)
	}
	return s, nil
}

func parseURLStyle(style string, endpoint *url.URL) (minio.BucketLookupType, error) {
	switch style {
	case "", "auto":
		return minio.BucketLookupAuto, nil
	case "path":
		return minio.BucketLookupPath, nil
	case "virtual":
		if s3utils.IsValidIP(endpoint.Hostname()) {
			return 0, errors.New("--s3-url-style virtual needs a host name in AWS_ENDPOINT_URL, not an IP address")
		}
		return minio.BucketLookupDNS, nil
	}
	return 0, fmt.Errorf("--s3-url-style %q: must be auto, path or virtual", style)
}

// parseBucketURL returns a prefix that is "" or ends with a slash. Its error omits location, which may contain a key.
func parseBucketURL(location string) (bucket, prefix string, _ error) {
	bucket, prefix, _ = strings.Cut(strings.TrimPrefix(location, bucketScheme), "/")
	prefix = strings.Trim(prefix, "/")
	isValidPrefix := prefix == "" || (prefix != "." && fs.ValidPath(prefix) && !strings.Contains(prefix, "?"))
	if s3utils.CheckValidBucketName(bucket) != nil || strings.Contains(bucket, ":") || !isValidPrefix {
		return "", "", errors.New("a bucket's URL must be s3://BUCKET or s3://BUCKET/FOLDER; " +
			"the server goes into AWS_ENDPOINT_URL, and the key into AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
	}
	if prefix != "" {
		prefix += "/"
	}
	return bucket, prefix, nil
}

// checkVariables finds the line break that "echo" or a Windows editor leaves in a secret. A request would fail with an
// error that names neither it nor the variable.
func checkVariables() error {
	for _, name := range []string{
		"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_ROLE_ARN", "AWS_REGION", "AWS_DEFAULT_REGION",
		"AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL_STS",
	} {
		if value := os.Getenv(name); value != strings.TrimSpace(value) {
			return fmt.Errorf("%s begins or ends with a space or a line break: remove that", name)
		}
	}
	return nil
}

func readEndpointVariable() string {
	return cmp.Or(os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"))
}

func readEndpoint() (*url.URL, error) {
	u, err := url.Parse(cmp.Or(readEndpointVariable(), defaultEndpoint))
	if err != nil || (u.Scheme != "https" && u.Scheme != "http") || u.User != nil || strings.Trim(u.Path, "/") != "" {
		return nil, errors.New("AWS_ENDPOINT_URL must be a URL without a path or a key, such as https://s3.example:9000")
	}
	return u, nil
}
