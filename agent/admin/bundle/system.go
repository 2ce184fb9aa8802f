package bundle

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os/exec"
	"path/filepath"
	"time"

	"cistern/agent/host/privdrop"
)

// journalLines is the number of lines that Journal writes.
const journalLines = "5000"

// Journal writes the most recent lines of systemd's log for the cistern service, including those of earlier
// runs.
func Journal(ctx context.Context, w io.Writer) error {
	c := exec.CommandContext(ctx, "journalctl", "--unit", "cistern", "--lines", journalLines, "--no-pager", "--output", "short-iso", "--quiet")
	text, err := privdrop.AsRoot(c.Output)
	if len(text) == 0 && ctx.Err() == nil {
		return errors.New("systemd has no log of a service named cistern that this user may read; otherwise the log is where the standard error of `cistern run` goes")
	}
	_, writeErr := w.Write(text)
	return errors.Join(err, writeErr)
}

// Files lists the files under dir, without their content.
func Files(w io.Writer, dir string) error {
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			fmt.Fprintln(w, err)
			return nil
		}
		info, err := d.Info()
		if err != nil { // deleted in the meantime
			return nil
		}
		_, err = fmt.Fprintf(w, "%s %12d %s %s\n", info.Mode(), info.Size(), info.ModTime().UTC().Format(time.RFC3339), path)
		return err
	})
}
