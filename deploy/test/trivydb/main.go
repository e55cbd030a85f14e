// Command trivydb writes a small vulnerability database for Trivy, so that scan.sh needs no network.
//
//	trivydb FILE < ROWS
//
// A row has the names of nested buckets, a key and its value, separated by "|".
package main

import (
	"bufio"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"

	"go.etcd.io/bbolt"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: trivydb FILE < ROWS")
	}
	db, err := bbolt.Open(os.Args[1], 0o600, nil)
	if err != nil {
		log.Fatal(err)
	}
	if err := errors.Join(db.Update(putRows), db.Close()); err != nil {
		log.Fatal(err)
	}
}

func putRows(tx *bbolt.Tx) error {
	rows := bufio.NewScanner(os.Stdin)
	for rows.Scan() {
		fields := strings.Split(rows.Text(), "|")
		if len(fields) < 3 {
			return fmt.Errorf("the row %q needs a bucket, a key and a value", rows.Text())
		}
		bucket, err := tx.CreateBucketIfNotExists([]byte(fields[0]))
		for fields = fields[1:]; err == nil && len(fields) > 2; fields = fields[1:] {
			bucket, err = bucket.CreateBucketIfNotExists([]byte(fields[0]))
		}
		if err != nil {
			return err
		}
		if err := bucket.Put([]byte(fields[0]), []byte(fields[1])); err != nil {
			return err
		}
	}
	return rows.Err()
}
