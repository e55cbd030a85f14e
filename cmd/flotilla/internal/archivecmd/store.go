package archivecmd

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/node"
	"github.com/flotilla-registry/flotilla/node/network"
)

// bucketHelp ends the help of the commands that take a directory of incremental backups.
const bucketHelp = `

The directory can be in a bucket: s3://BUCKET/FOLDER. Set AWS_ACCESS_KEY_ID and
AWS_SECRET_ACCESS_KEY, and for a server other than Amazon's, AWS_ENDPOINT_URL.`

const (
	defaultBucketTimeout = 5 * time.Minute
	// idleBucketConnections exceeds the requests that run at once, so that none needs a new connection.
	idleBucketConnections = 16
)

// storeOptions holds the flags for a directory of incremental backups.
type storeOptions struct {
	usesInstanceRole bool
	bucketTimeout    time.Duration
	urlStyle         string
	encryption       archive.Encryption // only backup has flags for it, because reading needs none
}

func (o *storeOptions) addStoreFlags(c *cobra.Command) {
	c.Flags().BoolVar(&o.usesInstanceRole, "s3-instance-role", false,
		"without a key in the environment, get one from the metadata service of the instance or container")
	cli.AddDurationFlag(c.Flags(), &o.bucketTimeout, "s3-timeout", defaultBucketTimeout,
		"give up when a request to the bucket has failed or made no progress for this long")
	c.Flags().StringVar(&o.urlStyle, "s3-url-style", "auto",
		"where requests name the bucket: path, virtual (in the host name) or auto")
}

// checkLocation refuses a mistyped URL, which would otherwise be created as a local path, and count as a backup.
func checkLocation(location string) error {
	scheme, rest, hasColon := strings.Cut(strings.TrimSpace(location), ":")
	isRemote := strings.EqualFold(scheme, "s3") || (len(scheme) > 1 && strings.HasPrefix(rest, "//")) // one letter is a drive
	if !hasColon || !isRemote || strings.ContainsAny(scheme, `/\`) || archive.IsBucketURL(location) {
		return nil
	}
	if _, err := os.Lstat(location); err == nil {
		return nil
	}
	return cli.NewUsageError(errors.New("the only URL for backups is s3://BUCKET/FOLDER, with the server in AWS_ENDPOINT_URL; " +
		"for a local path that looks like a URL, begin with ./"))
}

// openStore returns the store for a path or an s3:// URL.
func (o *storeOptions) openStore(c *cobra.Command, location string) (archive.Store, error) {
	if !archive.IsBucketURL(location) {
		return archive.NewDiskStore(location), nil
	}
	if o.bucketTimeout <= 0 {
		return nil, cli.NewUsageError(errors.New("--s3-timeout must be more than 0"))
	}
	tlsConfig := &tls.Config{}
	if file := os.Getenv("AWS_CA_BUNDLE"); file != "" {
		authorities, err := node.Authorities(file)
		if err != nil {
			return nil, cli.NewUsageError(fmt.Errorf("AWS_CA_BUNDLE: %w", err))
		}
		tlsConfig.RootCAs = authorities
	}
	transport := network.Network{}.NewTransport(network.Command, tlsConfig)
	transport.Proxy = http.ProxyFromEnvironment
	transport.DisableCompression = true // sizes and ranges must be those of the stored object
	transport.MaxIdleConnsPerHost = idleBucketConnections
	options := archive.BucketOptions{
		Transport:  transport,
		Timeout:    o.bucketTimeout,
		URLStyle:   o.urlStyle,
		Encryption: o.encryption,
		Warn:       func(text string) { cli.Warnf(c, "%s", text) },
	}
	if o.usesInstanceRole { // through a proxy, the answer would be for the proxy's machine
		options.MetadataTransport = network.Network{}.NewTransport(network.Command, nil)
	}
	store, err := archive.NewBucketStore(location, options)
	if err != nil {
		return nil, cli.NewUsageError(err)
	}
	return store, nil
}
