package archive

import (
	"cmp"
	"crypto/tls"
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

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/node"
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

	// Endpoint and Region, if set, replace the variables. They come from the section "bucket".
	Endpoint, Region string
	// IsConfigured means that the bucket is a mesh's, so that messages speak of saves, and name the fields of its section.
	IsConfigured bool
}

// idleBucketConnections is at least the number of requests that run at once, so that none needs a new connection.
const idleBucketConnections = bucketDeletions

// UseNetwork sets the transports, with the proxy and the authorities of the environment.
func (o *BucketOptions) UseNetwork(n network.Network, usesInstanceRole bool) error {
	tlsConfig := &tls.Config{}
	if file := os.Getenv("AWS_CA_BUNDLE"); file != "" {
		authorities, err := node.Authorities(file)
		if err != nil {
			return fmt.Errorf("AWS_CA_BUNDLE: %w", err)
		}
		tlsConfig.RootCAs = authorities
	}
	transport := n.NewTransport(network.Command, tlsConfig)
	transport.Proxy = http.ProxyFromEnvironment
	transport.DisableCompression = true // sizes and ranges must be those of the stored object
	transport.MaxIdleConnsPerHost = idleBucketConnections
	o.Transport = transport
	if usesInstanceRole { // through a proxy, the answer would be for the proxy's machine
		o.MetadataTransport = n.NewTransport(network.Command, nil)
	}
	return nil
}

// DescribeBucket returns the section "bucket" for location, with the server and the region of the environment.
func DescribeBucket(location string) admin.Bucket {
	return admin.Bucket{URL: location, Endpoint: readEndpointVariable(), Region: readRegionVariable()}
}

func readRegionVariable() string {
	return cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION"))
}

// IsBucketURL reports whether location is meant for NewBucketStore.
func IsBucketURL(location string) bool { return strings.HasPrefix(location, bucketScheme) }

// NewBucketStore returns the Store for s3://BUCKET/PREFIX. It sends no request.
func NewBucketStore(location string, o BucketOptions) (Store, error) {
	terms := newBackupTerms()
	if o.IsConfigured {
		terms = newSaveTerms()
	}
	s, err := newBucketStore(location, o, terms)
	if err != nil {
		return nil, err
	}
	return s, nil
}

func newBucketStore(location string, o BucketOptions, terms messageTerms) (*bucketStore, error) {
	bucket, prefix, err := parseBucketURL(location, terms)
	if err != nil {
		return nil, err
	}
	if err := o.Encryption.validate(); err != nil {
		return nil, err
	}
	if err := checkVariables(); err != nil {
		return nil, err
	}
	server := cmp.Or(o.Endpoint, readEndpointVariable())
	endpoint, err := parseEndpoint(server)
	if err != nil {
		return nil, err
	}
	lookup, err := parseURLStyle(o.URLStyle, endpoint, terms)
	if err != nil {
		return nil, err
	}
	s := &bucketStore{bucket: bucket, prefix: prefix, encryption: o.Encryption, warn: o.Warn, budget: newTransferBudget(bucketTransfers)}
	s.retry = newRetryRule(o.Timeout, s.warnOfOutage)
	s.isConfigured = o.IsConfigured
	s.wording = terms
	region := cmp.Or(o.Region, readRegionVariable())
	provider, err := selectCredentials(region, o, s.retry, terms)
	if err != nil {
		return nil, err
	}
	s.client, err = minio.NewCore(endpoint.Host, &minio.Options{
		Creds: credentials.New(provider), Secure: endpoint.Scheme == "https", Region: region, BucketLookup: lookup,
		Transport:  bucketTransport{o.Transport, s},
		MaxRetries: 1, // the library counts attempts, and s.retry makes all further ones
	})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", terms.endpoint, err)
	}
	if server != "" && !strings.Contains(endpoint.Host, "dualstack") {
		// The library would replace Amazon's endpoint with its dual-stack one, which a private network may not reach.
		s.client.SetS3EnableDualstack(false)
	}
	return s, nil
}

func parseURLStyle(style string, endpoint *url.URL, terms messageTerms) (minio.BucketLookupType, error) {
	switch style {
	case "", "auto":
		return minio.BucketLookupAuto, nil
	case "path":
		return minio.BucketLookupPath, nil
	case "virtual":
		if s3utils.IsValidIP(endpoint.Hostname()) {
			return 0, fmt.Errorf("%s needs a host name in %s, not an IP address", terms.virtualStyle, terms.endpoint)
		}
		return minio.BucketLookupDNS, nil
	}
	return 0, fmt.Errorf("--s3-url-style %q: must be auto, path or virtual", style)
}

// parseBucketURL returns a prefix that is "" or ends with a slash. Its error omits location, which may contain a key.
func parseBucketURL(location string, terms messageTerms) (bucket, prefix string, _ error) {
	bucket, prefix, _ = strings.Cut(strings.TrimPrefix(location, bucketScheme), "/")
	prefix = strings.Trim(prefix, "/")
	isValidPrefix := prefix == "" || (prefix != "." && fs.ValidPath(prefix) && !strings.Contains(prefix, "?"))
	if s3utils.CheckValidBucketName(bucket) != nil || strings.Contains(bucket, ":") || !isValidPrefix {
		return "", "", errors.New("a bucket's URL must be s3://BUCKET or s3://BUCKET/FOLDER; " +
			"the server goes into " + terms.endpoint + ", and the key into AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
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

func parseEndpoint(server string) (*url.URL, error) {
	u, err := url.Parse(cmp.Or(server, defaultEndpoint))
	if err != nil || (u.Scheme != "https" && u.Scheme != "http") || u.User != nil || strings.Trim(u.Path, "/") != "" {
		return nil, errors.New("AWS_ENDPOINT_URL must be a URL without a path or a key, such as https://s3.example:9000")
	}
	return u, nil
}
