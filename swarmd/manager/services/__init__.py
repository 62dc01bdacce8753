"""Small services of a manager: Health and ResourceAllocator. See README.md."""
