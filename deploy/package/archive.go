package main

import (
	"archive/tar"
	"archive/zip"
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// writeArchive writes the binary and its documents for one platform: a zip file
// for Windows, else a tarball.
func writeArchive(out string, s *source, platform, bin string) error {
	data, err := os.ReadFile(bin)
	if err != nil {
		return err
	}
	files := slices.Concat([]file{{filepath.Base(bin), data, 0o755}}, s.shared, s.manual)
	goos, _, _ := strings.Cut(platform, "/")
	if goos == "windows" {
		files = append(files, s.shells["powershell"])
	} else {
		for _, shell := range []string{"bash", "fish", "zsh"} {
			f := s.shells[shell]
			files = append(files, file{"completions/" + shell + "/" + f.name, f.data, f.mode})
		}
		for _, page := range s.man {
			files = append(files, file{"man/man1/" + page.name, page.data, page.mode})
		}
	}
	folder := "flotilla_" + s.version + "_" + strings.ReplaceAll(platform, "/", "_")
	for i := range files {
		files[i].name = folder + "/" + files[i].name
	}
	path := filepath.Join(out, folder+".tar.gz")
	write := writeTarball
	if goos == "windows" {
		path = filepath.Join(out, folder+".zip")
		write = writeZip
	}
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := write(f, files, s.date); err != nil {
		return err
	}
	return f.Close()
}

func writeTarball(w io.Writer, files []file, date time.Time) error {
	z, err := gzip.NewWriterLevel(w, gzip.BestCompression)
	if err != nil {
		return err
	}
	t := tar.NewWriter(z)
	for _, f := range files {
		if err := writeEntry(t, tar.Header{Name: f.name, Mode: f.mode}, f.data, date); err != nil {
			return err
		}
	}
	if err := t.Close(); err != nil {
		return err
	}
	return z.Close()
}

// writeEntry adds a file, or a folder if its name ends in a slash.
func writeEntry(t *tar.Writer, h tar.Header, data []byte, date time.Time) error {
	h.Size = int64(len(data))
	h.ModTime = date
	h.Format = tar.FormatUSTAR
	if err := t.WriteHeader(&h); err != nil {
		return err
	}
	_, err := t.Write(data)
	return err
}

func writeZip(w io.Writer, files []file, date time.Time) error {
	z := zip.NewWriter(w)
	for _, f := range files {
		to, err := z.CreateHeader(&zip.FileHeader{Name: f.name, Method: zip.Deflate, Modified: date.UTC()})
		if err != nil {
			return err
		}
		if _, err := to.Write(f.data); err != nil {
			return err
		}
	}
	return z.Close()
}
