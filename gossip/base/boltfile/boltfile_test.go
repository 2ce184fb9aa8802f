package boltfile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	bolt "go.etcd.io/bbolt"
)

func put(t *testing.T, db *File, value string) {
	t.Helper()
	if err := db.Update(func(tx *bolt.Tx) error { return tx.Bucket([]byte("a")).Put([]byte("key"), []byte(value)) }); err != nil {
		t.Fatal(err)
	}
}

func TestOpen(t *testing.T) {
	path := filepath.Join(t.TempDir(), "new", "file")
	for _, value := range []string{"one", "two"} {
		db, err := Open(path, "a", "b")
		if err != nil {
			t.Fatal(err)
		}
		put(t, db, value)
		if err := db.Close(); err != nil {
			t.Fatal(err)
		}
	}
	db, err := Open(path, "a")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Open(path, "a"); err == nil || !strings.Contains(err.Error(), "another process") {
		t.Errorf("second Open: got %v, want an error about another process", err)
	}
	db.Close()
	if _, err := Open(path, "a", "c"); !errors.Is(err, ErrDamaged) {
		t.Errorf("missing bucket: got %v, want %v", err, ErrDamaged)
	}
}

// The file is truncated while bbolt has it mapped. Reading a missing page must neither kill the process nor
// block later calls.
func TestTruncatedWhileOpen(t *testing.T) {
	for _, pages := range []int64{2, 3, 4, 6, 10} {
		t.Run(fmt.Sprint(pages), func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "file")
			db, err := Open(path, "a")
			if err != nil {
				t.Fatal(err)
			}
			write := func(n int) error {
				return db.Update(func(tx *bolt.Tx) error {
					for i := range 20 {
						if err := tx.Bucket([]byte("a")).Put(fmt.Appendf(nil, "%d-%d", n, i), make([]byte, 300)); err != nil {
							return err
						}
					}
					return nil
				})
			}
			for n := range 20 {
				if err := write(n); err != nil {
					t.Fatal(err)
				}
			}
			if err := os.Truncate(path, pages*pageBytes); err != nil {
				t.Fatal(err)
			}
			for _, n := range []int{100, 101} {
				if err := write(n); !errors.Is(err, ErrDamaged) {
					t.Errorf("write %d: got %v, want %v", n, err, ErrDamaged)
				}
			}
			if err := db.View(func(*bolt.Tx) error { return nil }); !errors.Is(err, ErrDamaged) {
				t.Errorf("read after a damaged write: got %v, want %v", err, ErrDamaged)
			}
			if err := db.Close(); err != nil {
				t.Error(err)
			}
		})
	}
}
