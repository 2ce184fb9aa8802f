package card

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"cistern/gossip/base/textfile"
)

// UserDataFile has the settings from Raspberry Pi Imager, for cloud-init. Operators also edit it by hand.
const UserDataFile = "user-data"

// ReadUserData returns the text of UserDataFile on the drive at dir, or nil if there is none. Its errors come from
// [textfile.Read].
func ReadUserData(dir string) ([]byte, error) {
	text, err := textfile.Read(filepath.Join(dir, UserDataFile), maxTextBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return text, err
}

// repairUserData saves the file without a byte order mark, behind which cloud-init does not find its first line.
func (d *Drive) repairUserData() error {
	text, err := ReadUserData(d.dir)
	if err != nil {
		return err
	}
	if stored, _ := os.ReadFile(d.path(UserDataFile)); bytes.Equal(stored, text) { // both are empty if it is missing
		return nil
	}
	return d.write(UserDataFile, text)
}
