package users

import (
	"fmt"
	"sync"

	"cistern/gossip/base/textfile"
)

// WatchedFile is a password file that is reloaded when it changes. It implements [Directory].
type WatchedFile struct {
	path string

	mu      sync.Mutex
	file    *File
	watch   *textfile.Watch
	readErr error // while set, file keeps its last contents
}

// Watch reads a password file. It returns [fs.ErrNotExist] if the file does not exist, and otherwise the
// errors of [Open].
func Watch(path string) (*WatchedFile, error) {
	w := &WatchedFile{path: path, file: &File{}, watch: textfile.NewWatch(path)}
	_, err := w.current()
	return w, err
}

// current returns the last contents that could be read, along with an error if the file is currently
// unreadable. It returns the same pointer until the file is reloaded, which happens at most once a second.
func (w *WatchedFile) current() (*File, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	changed, err := w.watch.Changed()
	if changed {
		var f *File
		if f, err = Open(w.path); err == nil {
			w.file = f
			w.readErr = nil
		}
	}
	if err != nil {
		w.readErr = fmt.Errorf("password file: %w", err)
	}
	return w.file, w.readErr
}

// Get implements [Directory].
func (w *WatchedFile) Get(name string) (hash string) {
	f, _ := w.current() // Problem reports the error
	return f.Get(name)
}

// Problem implements [Directory]. It returns an error from the file system, or that of [File.Problem].
func (w *WatchedFile) Problem() error {
	f, err := w.current()
	if err != nil {
		return fmt.Errorf("%w; until it can be read again, its previous contents stay in use", err)
	}
	return f.Problem()
}
