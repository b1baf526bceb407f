"""Storage classes: their names, their pools of disks, and the commands that define them."""
