"""Small services of a manager: Health, ResourceAllocator, ServiceNames. See README.md."""
