// Package mosquitto converts the configuration of a Mosquitto broker into that of a gateway.
//
// Begin reading with [Import]. It reads a mosquitto.conf with the files of its include_dir, and
// returns the configuration of a gateway. Each line without an exact counterpart has a [Note] with
// the reason, and what the operator can do. [Broker] gets the retained messages of a Mosquitto on this computer.
package mosquitto
