# nothing but a comment
---
