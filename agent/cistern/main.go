// Command cistern runs a gateway, and inspects and administers running ones. Package [cli] implements it.
package main

import (
	"os"

	"cistern/agent/cli"
)

func main() { os.Exit(cli.Main()) }
