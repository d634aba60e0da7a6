package durahubtest

import (
	"fmt"
	"log"
)

// logger prints the warnings and errors of the SDK. The SDK's own logger is in a package that later versions lack.
// A worker still logs after its test has ended, so it cannot use the log of the test.
type logger struct{}

func (logger) Debug(...any)          {}
func (logger) Debugf(string, ...any) {}
func (logger) Info(...any)           {}
func (logger) Infof(string, ...any)  {}

func (logger) Warn(values ...any) {
	log.Print("WARNING: ", fmt.Sprint(values...))
}

func (logger) Warnf(format string, values ...any) {
	log.Printf("WARNING: "+format, values...)
}

func (logger) Error(values ...any) {
	log.Print("ERROR: ", fmt.Sprint(values...))
}

func (logger) Errorf(format string, values ...any) {
	log.Printf("ERROR: "+format, values...)
}
