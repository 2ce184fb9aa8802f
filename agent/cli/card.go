package cli

import (
	"path/filepath"

	"github.com/spf13/cobra"

	"cistern/agent/check"
	"cistern/agent/config"
	"cistern/firmware/board"
)

// newCheckCard returns the command that an SD card's setup script runs. It checks the config in a directory, and prints the
// options of [machine] as shell variables. SD cards written by other versions call it too.
func newCheckCard() *cobra.Command {
	return &cobra.Command{
		Use:    "check-card DIR",
		Hidden: true,
		Args:   arguments(1, 1, "one DIR"),
		RunE: func(c *cobra.Command, args []string) error {
			dir := args[0]
			conf, _, err := config.LoadForSDCard(dir, config.DefaultOverlay(filepath.Join(dir, config.MainFile)))
			if err != nil {
				return err
			}
			warnings, err := check.Config(conf)
			if err != nil {
				return usageError("", "%s: %w", dir, err)
			}
			for _, w := range warnings {
				writeLine(c.ErrOrStderr(), "Warning: %s", w)
			}
			return printf(c, "%s\n", conf.Machine.Variables(usesGPIO(&conf.Board)))
		},
	}
}

func usesGPIO(b *board.Config) bool {
	hasInput := b.PowerFail.Chip != "" || b.Button.Chip != ""
	hasLED := b.LED.Chip != "" || b.LED.Name != ""
	return hasInput || hasLED
}
