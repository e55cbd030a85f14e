package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/bulk"
)

// Store holds the files of a backup directory, on a file system or in a bucket. Names are relative to the
// directory, and have slashes. Only the holder of the lock may call put and delete. Calls of open and delete, and of put
// for blobs up to maxBufferedSize, may run at the same time as any other.
type Store interface {
	// String returns the path or the URL of the directory, for messages.
	fmt.Stringer
	// list yields everything below folder, which is "" or ends with a slash. It ends after an error.
	list(ctx context.Context, folder string) iter.Seq2[storedFile, error]
	// open returns the content and the size of a file, or fs.ErrNotExist. The size is -1 if a server does not state it.
	open(ctx context.Context, name string) (io.ReadCloser, int64, error)
	// put atomically creates or replaces a file with size bytes of content. It passes on the error of content.
	put(ctx context.Context, name string, size int64, content io.Reader) error
	// delete removes a file, or a folder whose files were deleted. It is no error if there is none.
	delete(ctx context.Context, name string) error
	// lock excludes other writers, or returns errLocked.
	lock(ctx context.Context) (storeLock, error)
	// runUnlocked lets change call put and delete without the lock. The caller excludes other writers in another way.
	runUnlocked(change func() error) error
	// inspectLifecycle looks for rules that delete or archive blobs, and warns of them. sample is a stored blob, or "".
	// harmless are the harmless rules of the last call, which still count during an outage.
	inspectLifecycle(ctx context.Context, sample digest.Digest, size int64, harmless []string) lifecycleFinding
	// transfers returns the budget that all transfers from and to the store share.
	transfers() bulk.Budget
	// messageTerms returns the words for messages about the store.
	messageTerms() messageTerms
}

// storedFile is an entry of a listing. A name that ends with a slash is a folder; a store need not list those.
type storedFile struct {
	name       string
	size       int64
	modified   time.Time // by the server's clock; zero on a disk
	isArchived bool      // its storage class cannot be read at once
}

// storeLock is the right to change a Store.
type storeLock interface {
	// prepare makes the store ready for put, and frees the space of writes that were interrupted.
	prepare(ctx context.Context) error
	// sync returns nil once all earlier changes are durable, and were made under this lock.
	sync(ctx context.Context) error
	// release also works after ctx has ended.
	release(ctx context.Context) error
}

var errLocked = errors.New("another command holds the lock")

// lockedError is errLocked in the words for one store.
type lockedError struct{ store Store }

func (e lockedError) Error() string {
	return fmt.Sprintf("another %s is writing to %s: wait until it has ended", e.store.messageTerms().operation, e.store)
}

func (lockedError) Unwrap() error { return errLocked }

// IsLocked reports whether err means that another command is writing to the directory.
func IsLocked(err error) bool { return errors.Is(err, errLocked) }
