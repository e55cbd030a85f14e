package disk

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// uploadMovedError answers every request for a session that has moved. It is returned before the
// request's body is read.
type uploadMovedError struct{ to string }

func (e uploadMovedError) Error() string { return "the upload has moved" }
func (e uploadMovedError) Unwrap() error { return oci.ErrUploadUnknown }

// MovedTo returns the name that was passed to MoveUpload.
func (e uploadMovedError) MovedTo() string { return e.to }

// MoveUpload closes the session u, and records that it continues elsewhere under the name to. Later
// requests fail with an error whose method MovedTo returns that name, for as long as a finished session
// is kept. If the session has moved before, MoveUpload returns the earlier name.
//
// Only a session for sha256 to which no request has written can move. Even an empty write counts, so
// that a client cannot build a long chain of moves.
func (s *Store) MoveUpload(u oci.Upload, to string) (string, error) {
	up, busy := s.tryAcquireUpload(u)
	switch {
	case busy != nil:
		return "", oci.ErrUploadInvalid.Because("another request is using this upload")
	case up == nil:
		return "", oci.ErrUploadUnknown
	}
	defer s.releaseUpload(up)
	if up.movedTo != "" {
		return up.movedTo, nil
	}
	if _, err := os.Lstat(s.uploadPath(up)); !errors.Is(err, fs.ErrNotExist) || up.isClosed() || up.algorithm != digest.SHA256 {
		return "", oci.ErrUploadInvalid.Because("the upload cannot move")
	}
	if err := s.recordMove(up, to); err != nil {
		return "", err
	}
	return to, nil
}

// recordMove closes up, which continues under the name to. The state is saved first: after a restart, the session
// must not accept bytes here again.
func (s *Store) recordMove(up *upload, to string) error {
	if err := s.saveUploadState(&upload{id: up.id, repo: up.repo, algorithm: up.algorithm, movedTo: to}); err != nil {
		return fmt.Errorf("move upload: %w", err)
	}
	s.closeUpload(up, "", to)
	return nil
}

// SpillUpload is MoveUpload for a session with bytes. send copies the first keep bytes, and returns the name under
// which the upload continues. The caller must close rest, which has the other bytes. After an error nothing has moved.
func (s *Store) SpillUpload(ctx context.Context, u oci.Upload, keep int64, send func(io.Reader) (to string, err error)) (rest io.ReadCloser, to string, err error) {
	up, err := s.acquireUpload(ctx, u)
	if err != nil {
		return nil, "", err
	}
	defer s.releaseUpload(up)
	if up.isClosed() || keep < up.acknowledged || keep > up.size.Load() {
		return nil, "", oci.ErrUploadInvalid.Because("the upload cannot move")
	}
	f, err := openFile(s.uploadPath(up), os.O_RDWR|os.O_CREATE)
	if err != nil {
		return nil, "", asDiskError(err)
	}
	if to, err = send(io.NewSectionReader(f, 0, keep)); err == nil {
		err = s.recordMove(up, to)
	}
	if err != nil {
		_ = f.Close()
		return nil, "", err
	}
	_ = os.Remove(s.uploadPath(up)) // otherwise it goes with the session
	s.recountTempFiles()
	return struct {
		io.Reader
		io.Closer
	}{io.NewSectionReader(f, keep, up.size.Swap(0)-keep), f}, to, nil
}
