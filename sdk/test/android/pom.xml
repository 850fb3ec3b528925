<!-- An app that uses the AAR, for test_android.py. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>concordat.test</groupId>
  <artifactId>android-app</artifactId>
  <version>1</version>
  <properties>
    <kotlin.compiler.jvmTarget>11</kotlin.compiler.jvmTarget>
  </properties>

  <!-- Google has R8, and two dependencies of Robolectric. -->
  <repositories>
    <repository><id>central</id><url>https://repo.maven.apache.org/maven2</url></repository>
    <repository><id>google</id><url>https://maven.google.com</url></repository>
  </repositories>

  <dependencies>
    <dependency>
      <groupId>concordat</groupId>
      <artifactId>concordat-android</artifactId>
      <version>0.2.0</version>
      <type>aar</type>
    </dependency>
    <!-- Maven cannot compile against an AAR, so the test unpacks it. -->
    <dependency>
      <groupId>concordat.test</groupId>
      <artifactId>unpacked</artifactId>
      <version>1</version>
      <scope>system</scope>
      <systemPath>${project.basedir}/aar/classes.jar</systemPath>
    </dependency>
    <!-- For JNA's native part on Linux. -->
    <dependency>
      <groupId>net.java.dev.jna</groupId>
      <artifactId>jna</artifactId>
      <version>5.19.1</version>
    </dependency>
    <dependency>
      <groupId>junit</groupId>
      <artifactId>junit</artifactId>
      <version>4.13.2</version>
    </dependency>
    <dependency>
      <groupId>org.robolectric</groupId>
      <artifactId>robolectric</artifactId>
      <version>4.19</version>
    </dependency>
    <dependency>
      <groupId>org.robolectric</groupId>
      <artifactId>android-all</artifactId>
      <version>14-robolectric-10818077</version>
    </dependency>
    <dependency>
      <groupId>com.android.tools</groupId>
      <artifactId>r8</artifactId>
      <version>9.1.31</version>
      <scope>runtime</scope>
    </dependency>
  </dependencies>

  <build>
    <sourceDirectory>src</sourceDirectory>
    <plugins>
      <plugin>
        <groupId>org.jetbrains.kotlin</groupId>
        <artifactId>kotlin-maven-plugin</artifactId>
        <!-- The oldest Kotlin that the manual allows. -->
        <version>2.4.21</version>
        <executions>
          <execution><goals><goal>compile</goal></goals></execution>
        </executions>
      </plugin>
    </plugins>
  </build>
</project>
