"""The simulator of lifecycle: stewards race writers, under wrong clocks, and nothing may go early or under lock."""
