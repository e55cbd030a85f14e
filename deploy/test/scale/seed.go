package main

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// Pushes would take hours. So the blobs are written as files, and the metadata as a backup, whose
// format every release reads. metadata/state describes it in keys.go, record.go and snapshot_stream.go.

const (
	featureLevel  = 6
	repositories  = 500
	blobsPerImage = 4 // a configuration and three layers
	// imagesPerLeftover is the number of images for each blob of an unfinished push.
	imagesPerLeftover = 50
	blobSize          = 48
	manifestType      = "application/vnd.oci.image.manifest.v1+json"
)

// seed is the content of a mesh.
type seed struct {
	dir           string
	images, blobs int
	leftoverBytes int64 // what gc --dry-run must report for later

	records []record
}

type record struct{ key, value string }

func (s *seed) blobsDir() string   { return filepath.Join(s.dir, "blobs") }
func (s *seed) backupFile() string { return filepath.Join(s.dir, "backup.tar") }

// layout returns the repository of an image.
type layout func(image int) string

func spreadEvenly(image int) string {
	return fmt.Sprintf("team%d/app%d", image%repositories/20, image%repositories)
}

// writeSeed writes the blobs and the metadata of so many tagged images, pushed three days ago, a millisecond apart.
func writeSeed(ctx context.Context, dir string, images int, repoOf layout) (*seed, error) {
	s := &seed{dir: dir, images: images}
	now := time.Now()
	for shard := range 256 {
		if err := os.MkdirAll(filepath.Join(s.blobsDir(), "sha256", fmt.Sprintf("%02x", shard)), 0o700); err != nil {
			return nil, err
		}
	}
	s.add("\x01", number(1)+number(1)+number(now.UnixNano())) // index, term and log time
	s.add("\x06", "")                                         // all references are recorded
	// A restore takes only the feature level from the members of a backup.
	s.add("\x03seed", "\x00"+withLength("seed")+withLength("")+withLength("")+number(1)+number(featureLevel)+withLength(""))
	for i := range images {
		repo := repoOf(i)
		err := s.addImage(repo, fmt.Sprint("v", i), now.Add(-72*time.Hour+time.Duration(i)*time.Millisecond))
		if err == nil && i%imagesPerLeftover == 0 {
			_, err = s.addBlob(repo, now.Add(-time.Hour))
			s.leftoverBytes += blobSize
		}
		if err = errors.Join(err, ctx.Err()); err != nil {
			return nil, err
		}
	}
	return s, s.writeBackup()
}

func number(n int64) string       { return string(binary.AppendUvarint(nil, uint64(n))) }
func withLength(s string) string  { return number(int64(len(s))) + s }
func rawDigest(s string) string   { sum := sha256.Sum256([]byte(s)); return "\x01" + string(sum[:]) }
func hexDigest(raw string) string { return hex.EncodeToString([]byte(raw[1:])) }

func (s *seed) add(key, value string) { s.records = append(s.records, record{key, value}) }

// addBlob writes a new blob, links it into repo, and returns its raw digest.
func (s *seed) addBlob(repo string, linked time.Time) (string, error) {
	content := fmt.Sprintf("%0*d", blobSize, s.blobs)
	d := rawDigest(content)
	s.blobs++
	s.add("\x10"+repo+"\x00l"+d, number(blobSize)+number(linked.UnixNano()))
	s.add("\x20"+d+"l"+repo, "")
	name := hexDigest(d)
	return d, os.WriteFile(filepath.Join(s.blobsDir(), "sha256", name[:2], name), []byte(content), 0o600)
}

func (s *seed) addImage(repo, tag string, pushed time.Time) error {
	var blobs, descriptors []string
	for mediaType := "config.v1+json"; len(blobs) < blobsPerImage; mediaType = "layer.v1.tar+gzip" {
		d, err := s.addBlob(repo, pushed)
		if err != nil {
			return err
		}
		blobs = append(blobs, d)
		descriptors = append(descriptors, fmt.Sprintf(`{"mediaType":"application/vnd.oci.image.%s","digest":"sha256:%s","size":%d}`, mediaType, hexDigest(d), blobSize))
	}
	body := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"config":%s,"layers":[%s]}`, manifestType, descriptors[0], strings.Join(descriptors[1:], ","))
	d := rawDigest(body)
	prefix := "\x10" + repo + "\x00"
	slices.Sort(blobs)
	references := withLength("") + strings.Join(blobs, "") // no subject
	s.add(prefix+"m"+d, number(int64(len(body)))+withLength(manifestType)+withLength(references)+"\x01"+body)
	s.add(prefix+"t"+tag, d)
	s.add(prefix+"g"+d+tag, number(pushed.UnixNano()))
	for _, referenced := range append(blobs, d) {
		s.add("\x20"+referenced+"m"+repo+"\x00"+d, "")
	}
	return nil
}

// writeBackup writes the records as a backup without blobs, and frees them.
func (s *seed) writeBackup() error {
	slices.SortFunc(s.records, func(a, b record) int { return strings.Compare(a.key, b.key) })
	var stream bytes.Buffer
	stream.WriteString("flotilla\x01" + withLength(withLength("scale")+number(0)+number(1)+number(1))) // mesh, epoch, index and term
	for _, r := range s.records {
		stream.WriteString(withLength(r.key) + withLength(r.value))
	}
	stream.Write(binary.BigEndian.AppendUint64([]byte{0}, uint64(len(s.records))))
	sum := sha256.Sum256(stream.Bytes())
	stream.Write(sum[:])
	s.records = nil

	f, err := os.Create(s.backupFile())
	if err != nil {
		return err
	}
	archive := tar.NewWriter(f)
	if err = archive.WriteHeader(&tar.Header{Name: admin.BackupMetadataEntry, Size: int64(stream.Len()), Mode: 0o600}); err == nil {
		_, err = stream.WriteTo(archive)
	}
	return errors.Join(err, archive.Close(), f.Close())
}
