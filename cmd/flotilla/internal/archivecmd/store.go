package archivecmd

import (
	"cmp"
	"errors"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/network"
)

// bucketHelp ends the help of the commands that take a directory of incremental backups.
const bucketHelp = `

The directory can be in a bucket: s3://BUCKET/FOLDER. Set AWS_ACCESS_KEY_ID and
AWS_SECRET_ACCESS_KEY, and for a server other than Amazon's, AWS_ENDPOINT_URL.`

const defaultBucketTimeout = 5 * time.Minute

// storeOptions holds the flags for a directory of incremental backups.
type storeOptions struct {
	usesInstanceRole bool
	bucketTimeout    time.Duration
	urlStyle         string
	encryption       archive.Encryption // reading needs none

	transports []http.RoundTripper // of the buckets that were opened
}

func (o *storeOptions) addStoreFlags(c *cobra.Command) {
	o.addRoleAndTimeoutFlags(c)
	c.Flags().StringVar(&o.urlStyle, "s3-url-style", "auto",
		"where requests name the bucket: path, virtual (in the host name) or auto")
}

func (o *storeOptions) addRoleAndTimeoutFlags(c *cobra.Command) {
	c.Flags().BoolVar(&o.usesInstanceRole, "s3-instance-role", false,
		"without a key in the environment, get one from the metadata service of the instance or container")
	cli.AddDurationFlag(c.Flags(), &o.bucketTimeout, "s3-timeout", defaultBucketTimeout,
		"give up when a request to the bucket has failed or made no progress for this long")
}

func (o *storeOptions) addEncryptionFlags(c *cobra.Command) {
	c.Flags().StringVar(&o.encryption.Algorithm, "s3-encryption", "", "ask the server to encrypt new objects: AES256, aws:kms or aws:kms:dsse (default: as the bucket is set up)")
	c.Flags().StringVar(&o.encryption.KeyID, "s3-encryption-key-id", "", "with --s3-encryption aws:kms: the ID or ARN of the key (default: the server's)")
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
	return o.openBucket(c, location, admin.Bucket{})
}

// openBucket prefers the section of a mesh, which may be empty, to the variables.
func (o *storeOptions) openBucket(c *cobra.Command, location string, section admin.Bucket) (archive.Store, error) {
	if o.bucketTimeout <= 0 {
		return nil, cli.NewUsageError(errors.New("--s3-timeout must be more than 0"))
	}
	options := archive.BucketOptions{
		Timeout:      o.bucketTimeout,
		URLStyle:     cmp.Or(section.URLStyle, o.urlStyle),
		Encryption:   o.encryption,
		Warn:         func(text string) { cli.Warnf(c, "%s", text) },
		Endpoint:     section.Endpoint,
		Region:       section.Region,
		IsConfigured: section.URL != "",
	}
	if err := options.UseNetwork(network.Network{}, o.usesInstanceRole || section.InstanceRole); err != nil {
		return nil, cli.NewUsageError(err)
	}
	o.transports = append(o.transports, options.Transport, options.MetadataTransport)
	store, err := archive.NewBucketStore(location, options)
	if err != nil {
		return nil, cli.NewUsageError(err)
	}
	return store, nil
}

// closeConnections is for a command that opens its bucket again and again.
func (o *storeOptions) closeConnections() {
	for _, transport := range o.transports {
		if pool, ok := transport.(interface{ CloseIdleConnections() }); ok {
			pool.CloseIdleConnections()
		}
	}
	o.transports = nil
}
