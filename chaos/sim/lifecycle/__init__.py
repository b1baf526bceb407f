"""The lifecycle simulator: stewards race against writers while clocks are wrong. No object may be expired early or
while it is locked."""
