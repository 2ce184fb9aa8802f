//go:build docs

package cli

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/cpuguy83/go-md2man/v2/md2man"
	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"

	"cistern/agent/config"
)

const docsHelp = `Docs writes the man pages and shell completions for a package into the
subdirectories man1, man5, bash, zsh and fish of DIR. The command exists only in
builds with the "docs" tag; ` + "`make deb`" + ` uses it. The man pages take their date
from the environment variable SOURCE_DATE_EPOCH.

    $ go run -tags docs ./agent/cistern docs build/docs
`

func init() { taggedCommands = append(taggedCommands, newDocs) }

func newDocs() *cobra.Command {
	return &cobra.Command{
		Use:    "docs DIR",
		Long:   docsHelp,
		Hidden: true,
		Args:   arguments(1, 1, "one DIR"),
		RunE:   func(c *cobra.Command, args []string) error { return writeDocs(c.Root(), args[0]) },
	}
}

func writeDocs(root *cobra.Command, dir string) error {
	for _, sub := range []string{"man1", "man5", "bash", "zsh", "fish"} {
		if err := os.MkdirAll(filepath.Join(dir, sub), 0o755); err != nil {
			return err
		}
	}
	root.DisableAutoGenTag = true
	return errors.Join(
		doc.GenManTree(root, &doc.GenManHeader{Source: "cistern " + version, Manual: "Cistern"}, filepath.Join(dir, "man1")),
		os.WriteFile(filepath.Join(dir, "man5", "cistern.toml.5"), md2man.Render([]byte(samplePage())), 0o644),
		root.GenBashCompletionFileV2(filepath.Join(dir, "bash", "cistern"), true),
		root.GenZshCompletionFile(filepath.Join(dir, "zsh", "_cistern")),
		root.GenFishCompletionFile(filepath.Join(dir, "fish", "cistern.fish"), true),
	)
}

// samplePage returns the manual page of the config in Markdown, with the sample in it.
func samplePage() string {
	return "% \"CISTERN.TOML\" \"5\" \"\" \"cistern " + version + "\" \"Cistern\"\n" +
		"# NAME\ncistern.toml - the config of a gateway\n# DESCRIPTION\n```\n" + strings.TrimSpace(config.Sample) + "\n```\n# SEE ALSO\ncistern(1), cistern-config(1)\n"
}
